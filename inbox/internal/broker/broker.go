// Package broker creates a durable JetStream consumer, receives its messages, and acknowledges them. Processing the
// messages is up to the caller.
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

// Broker opens connections to NATS for one durable consumer. A worker uses the same Broker for its whole lifetime.
type Broker struct {
	cfg    Config
	joined bool // an earlier connection has already set up the consumer
	// A stray is a message that this worker has no handler for, but another worker of the same consumer has. patience
	// is the redelivery limit for strays. Once a stray has been delivered more often than that, this worker concludes
	// that no worker with a handler for it is running.
	patience uint64
	strays   bool // a stray has exceeded the redelivery limit, so the next connection must remove the strays' subjects from the consumer
	owner    streams.Owner
	paused   *time.Time // when the inherited pause ends, if this consumer replaces a paused consumer
}

// New returns a Broker for one worker.
func New(cfg Config) *Broker { return &Broker{cfg: cfg, patience: 15} }

// Config selects the messages that the worker receives. All fields except APIPrefix and OwnStream are required.
type Config struct {
	Dial           func() (*nats.Conn, error)
	APIPrefix      string
	Stream         string
	Consumer       string
	FilterSubjects []string
	AckWait        time.Duration
	Capacity       int // the normal limit on messages in flight
	MaxCapacity    int // a higher limit on messages in flight, which applies while the worker is processing them quickly
	// OwnStream requires the stream to belong to this database. It is true unless the user has explicitly configured the
	// stream of another database.
	OwnStream bool
	// DefaultConsumer is the consumer of the worker's default queue. It differs from Consumer if this Broker serves a
	// named queue.
	DefaultConsumer string

	Registry Registry
	Metrics  *metrics.Metrics
	Log      *slog.Logger
	// Crowd is called with true while the number of messages that are waiting for a retry is so high that NATS may soon
	// stop delivering new messages.
	Crowd func(bool)
}

// DefaultAckWait is the AckWait of a worker that does not configure one.
const DefaultAckWait = 30 * time.Second

// Registry records in the database which durable consumers have workers.
type Registry interface {
	// Owner returns the identity of the database.
	Owner(ctx context.Context) (streams.Owner, error)
	// CopiedFrom returns the Postgres cluster that this database was copied from. It does so only until a relay first
	// becomes the leader in the copy.
	CopiedFrom(ctx context.Context) (cluster string, err error)
	// Register records that the consumer has a running worker.
	Register(ctx context.Context, consumer string) error
	// Former returns the consumers of each stream that has been removed from jetbox.yaml.
	Former(ctx context.Context) (map[string][]string, error)
	// Unseen returns how long ago a worker last registered for a consumer, or nil if none ever has.
	Unseen(ctx context.Context, consumer string) (*time.Duration, error)
	// TakeOver records that a consumer is new, and that it receives the messages whose stream sequence is greater than
	// the argument floor. Other workers may still be processing some of these messages.
	TakeOver(ctx context.Context, consumer string, floor uint64) error
	// IsEmbedded reports whether the database is served by an embedded NATS server.
	IsEmbedded(ctx context.Context) (bool, error)
	// Pauses returns the consumer's own pause, if it has one, followed by the pauses of the consumers that it may be
	// replacing.
	Pauses(ctx context.Context, consumer string) ([]Pause, error)
	// AdoptPause records a pause that exists only in NATS.
	AdoptPause(ctx context.Context, consumer string, p Pause) error
}

// Connect returns a connection that receives messages from the consumer. It creates the consumer if necessary.
func (b *Broker) Connect(ctx context.Context) (*Connection, error) {
	conn, err := b.cfg.Dial()
	if err != nil {
		return nil, fmt.Errorf("connect to NATS: %w", err)
	}
	js, err := streams.Open(conn, b.cfg.APIPrefix)
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("open JetStream: %w", err)
	}
	consumer, err := b.join(ctx, js)
	if err != nil {
		conn.Close()
		return nil, err
	}
	allows := consumer.CachedInfo().Config
	if narrow := streams.Narrow(allows); len(narrow) > 0 && !b.joined {
		b.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "the consumer has limits in NATS that may slow the worker down", slog.Any("limits", narrow))
	}
	b.joined, b.strays = true, false
	return &Connection{
		cfg: b.cfg, conn: conn, consumer: consumer, allows: allows, inflight: newInflight(b.cfg.Capacity, b.cfg.MaxCapacity), Since: time.Now(), patience: b.patience,
	}, nil
}

// DropStrays makes the next connection remove other workers' subjects from the consumer, as a starting worker does. If
// another worker still needs those subjects, that worker adds them again. Each call doubles the redelivery limit for
// strays, so that the two workers do not keep removing and adding the subjects in quick succession.
func (b *Broker) DropStrays() { b.joined, b.strays, b.patience = false, true, 2*b.patience }

func (b *Broker) join(ctx context.Context, js jetstream.JetStream) (jetstream.Consumer, error) {
	if !b.joined {
		if err := b.checkWorkQueue(ctx, js); err != nil {
			return nil, err
		}
		if err := b.claim(ctx, js); err != nil {
			return nil, err
		}
	}
	consumer, err := b.ensureConsumer(ctx, js)
	// Try several times, because a worker that is starting at the same moment may create another overlapping consumer.
	for attempt := 0; overlaps(err) && attempt < 10; attempt++ {
		if err := b.makeRoom(ctx, js, err); err != nil {
			return nil, err
		}
		consumer, err = b.ensureConsumer(ctx, js)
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
