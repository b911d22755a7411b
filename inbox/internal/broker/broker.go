// Package broker creates a durable consumer in JetStream, receives its messages, and tells NATS how each one ended. What
// happens to a message in between is up to the caller.
package broker

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox/internal/metrics"
	"github.com/jetboxhq/jetbox/internal/streams"
)

// Broker connects to NATS for the messages of one durable consumer. Use one for the life of a worker.
type Broker struct {
	cfg    Config
	joined bool // an earlier connection has had the consumer
	// A stray is a message that only other workers of the consumer have a handler for. This worker returns it patience times
	// before it concludes that none of them runs.
	patience uint64
	strays   bool // that was so, and the next connection has to free the consumer from them
	owner    streams.Owner
	paused   *time.Time // until when somebody has paused a consumer that this one replaces
}

// New returns the Broker of a worker.
func New(cfg Config) *Broker { return &Broker{cfg: cfg, patience: 15} }

// Config selects the messages that the worker gets. All fields but APIPrefix and OwnStream are required.
type Config struct {
	Dial           func() (*nats.Conn, error)
	APIPrefix      string
	Stream         string
	Consumer       string
	FilterSubjects []string
	AckWait        time.Duration
	Capacity       int // how many messages the worker normally holds
	MaxCapacity    int // how many it may hold while it settles them quickly
	// OwnStream is true unless somebody has asked for a stream of another database.
	OwnStream bool
	Registry  Registry
	Metrics   *metrics.Metrics
	Log       *slog.Logger
	// Crowd is called with true while so many messages wait for their next attempt that the broker may soon deliver no
	// others.
	Crowd func(bool)
}

// DefaultAckWait is the AckWait of a worker whose configuration does not say.
const DefaultAckWait = 30 * time.Second

// Registry records in the database which durable consumers have workers.
type Registry interface {
	// Owner returns what names the database.
	Owner(ctx context.Context) (streams.Owner, error)
	// CopiedFrom names the cluster of the original if the database was copied, and no relay has led there since.
	CopiedFrom(ctx context.Context) (cluster string, err error)
	// Register notes that a worker works for a consumer.
	Register(ctx context.Context, consumer string) error
	// Former returns the consumers of each stream that jetbox.yaml no longer names.
	Former(ctx context.Context) (map[string][]string, error)
	// Unseen returns how long ago a worker last registered for a consumer, or nil if none ever has.
	Unseen(ctx context.Context, consumer string) (*time.Duration, error)
	// TakeOver notes that a consumer is new, and gets the messages of the stream after floor: other workers may still
	// have some of them in hand.
	TakeOver(ctx context.Context, consumer string, floor uint64) error
	// IsEmbedded reports whether the database is served by an embedded NATS server.
	IsEmbedded(ctx context.Context) (bool, error)
	// Pauses returns the consumer's own pause, if it has one, and then the pauses of the consumers that it may be replacing.
	Pauses(ctx context.Context, consumer string) ([]Pause, error)
	// AdoptPause records a pause that exists only in NATS.
	AdoptPause(ctx context.Context, consumer string, p Pause) error
}

// Connect returns a connection that receives from the consumer. It creates the consumer if that does not exist.
func (b *Broker) Connect(ctx context.Context) (*Connection, error) {
	conn, err := b.cfg.Dial()
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	js, err := streams.Open(conn, b.cfg.APIPrefix)
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("jetstream: %w", err)
	}
	consumer, err := b.join(ctx, js)
	if err != nil {
		conn.Close()
		return nil, err
	}
	allows := consumer.CachedInfo().Config
	if narrow := streams.Narrow(allows); len(narrow) > 0 && !b.joined {
		b.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "NATS limits this consumer", slog.Any("limits", narrow))
	}
	b.joined, b.strays = true, false
	return &Connection{
		cfg: b.cfg, conn: conn, consumer: consumer, allows: allows, inflight: newInflight(b.cfg.Capacity, b.cfg.MaxCapacity), Since: time.Now(), patience: b.patience,
	}, nil
}

// DropStrays has the next connection remove the subjects of other workers from the consumer, as a worker does that starts.
// If another worker still wants them, it adds them again, so the next time this one waits for longer.
func (b *Broker) DropStrays() { b.joined, b.strays, b.patience = false, true, 2*b.patience }

func (b *Broker) join(ctx context.Context, js jetstream.JetStream) (jetstream.Consumer, error) {
	if !b.joined {
		if err := b.claim(ctx, js); err != nil {
			return nil, err
		}
	}
	consumer, err := b.ensureConsumer(ctx, js)
	if overlaps(err) {
		if err = b.makeRoom(ctx, js, err); err == nil {
			consumer, err = b.ensureConsumer(ctx, js)
		}
	}
	if err != nil {
		return nil, err
	}
	b.paused = nil
	if err := b.syncPause(ctx, js, consumer.CachedInfo()); err != nil {
		return nil, err
	}
	if info := consumer.CachedInfo(); info.TimeStamp.Sub(info.Created) <= time.Minute {
		err = b.cfg.Registry.TakeOver(ctx, b.cfg.Consumer, info.AckFloor.Stream)
	}
	return consumer, err
}
