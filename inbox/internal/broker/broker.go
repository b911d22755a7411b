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

	"github.com/jetboxhq/jetbox/inbox/internal/layout"
	"github.com/jetboxhq/jetbox/inbox/internal/metrics"
	"github.com/jetboxhq/jetbox/internal/streams"
)

// Broker opens connections to NATS for one durable consumer. A worker uses the same Broker for its whole lifetime.
type Broker struct {
	cfg       Config
	joined    bool // an earlier connection has already set up the consumer
	owner     streams.Owner
	paused    *time.Time // when the inherited pause ends, if this consumer replaces a paused consumer
	workQueue *bool      // nil until NATS has been asked for the stream's retention policy
}

// New returns a Broker for one worker.
func New(cfg Config) *Broker { return &Broker{cfg: cfg} }

// Config selects the messages that the worker receives. All fields except APIPrefix and OwnStream are required.
type Config struct {
	Dial           func() (*nats.Conn, error)
	APIPrefix      string
	Stream         string
	Consumer       string
	FilterSubjects []string // the subjects that this worker asks for; the consumer's subjects also depend on the other workers
	AckWait        time.Duration
	Capacity       int // the normal limit on messages in flight
	MaxCapacity    int // a higher limit on messages in flight, which applies while the worker is processing them quickly
	// OwnStream requires the stream to belong to this database. It is true unless the user has explicitly configured the
	// stream of another database.
	OwnStream bool
	// DefaultConsumer is the consumer of the worker's default queue. It differs from Consumer if this Broker serves a
	// named queue.
	DefaultConsumer string

	// Declare stores this worker's declaration, and returns those of all workers.
	Declare func(context.Context) (Declared, error)

	Registry Registry
	Metrics  *metrics.Metrics
	Log      *slog.Logger
	// Crowd is called with true while the number of messages that are waiting for a retry is so high that NATS may soon
	// stop delivering new messages.
	Crowd func(bool)
}

// Declared is what the workers of a stream have declared.
type Declared struct {
	All       []layout.Declaration
	Overdue   []string // the subjects whose messages have waited too long for a handler
	WorkQueue *bool    // nil if Postgres does not know the stream's retention policy
	Contested bool     // another running worker has a conflicting configuration
	Outdated  []string // the consumers that have running workers of the previous release, which declare no subjects
}

// DefaultAckWait is the AckWait of a worker that does not configure one.
const DefaultAckWait = 30 * time.Second

// Registry records in the database which durable consumers have workers.
type Registry interface {
	// Owner returns the identity of the database.
	Owner(ctx context.Context) (streams.Owner, error)
	// ReadCopy finds out whether the database is a copy of another one.
	ReadCopy(ctx context.Context, o streams.Owner, nc *nats.Conn) (streams.Copy, error)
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

// Connect returns a connection that receives messages from the consumer. It creates or changes the consumer if necessary.
// It returns ErrDisplaced if other consumers have all of its subjects.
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
	consumer, p, err := b.join(ctx, js)
	if err != nil {
		conn.Close()
		return nil, err
	}
	allows := consumer.CachedInfo().Config
	if narrow := streams.Narrow(allows); len(narrow) > 0 && !b.joined {
		b.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "the consumer has limits in NATS that may slow the worker down", slog.Any("limits", narrow))
	}
	b.joined = true
	return &Connection{
		cfg: b.cfg, conn: conn, js: js, consumer: consumer, allows: allows, created: consumer.CachedInfo().Created, plan: p,
		inflight: newInflight(b.cfg.Capacity, b.cfg.MaxCapacity), enough: make(chan struct{}, 1), Since: time.Now(),
	}, nil
}

func (b *Broker) join(ctx context.Context, js jetstream.JetStream) (consumer jetstream.Consumer, p plan, err error) {
	if !b.joined {
		if err := b.checkWorkQueue(ctx, js); err != nil {
			return nil, p, err
		}
		if err := b.claim(ctx, js); err != nil {
			return nil, p, err
		}
	}
	// Try several times, because a worker that is starting at the same moment may create another overlapping consumer.
	for attempt := 0; ; attempt++ {
		if p, err = b.readPlan(ctx, js); err != nil {
			return nil, p, err
		}
		if len(p.Filters) == 0 {
			return nil, p, ErrDisplaced
		}
		if consumer, err = b.ensureConsumer(ctx, js, p); !overlaps(err) || attempt == 10 {
			break
		}
		if err = b.makeRoom(ctx, js, p, err); err != nil {
			break
		}
	}
	if err != nil {
		if consumer, err = b.useAsItIs(ctx, js, p, err); err != nil {
			return nil, p, err
		}
	}
	b.paused = nil
	if err := b.syncPause(ctx, js, consumer.CachedInfo()); err != nil {
		return nil, p, err
	}
	if info := consumer.CachedInfo(); info.TimeStamp.Sub(info.Created) <= time.Minute {
		err = b.cfg.Registry.TakeOver(ctx, b.cfg.Consumer, info.AckFloor.Stream)
	}
	return consumer, p, err
}
