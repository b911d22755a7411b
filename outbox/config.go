package outbox

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/trace"

	"github.com/jetboxhq/jetbox/internal/streams"
)

// Dialer opens a NATS connection that the caller closes. The relay asks for a new one whenever it starts over.
type Dialer func() (*nats.Conn, error)

// RelayConfig tunes a Relay. The zero value is ready for production.
type RelayConfig struct {
	// Streams are the declared streams. The relay creates or updates them to match. A message whose subject none of
	// them takes is a dead letter. AllowAtomicPublish and AllowBatchPublish are only for a stream that the relay makes. Nil
	// means one work queue, JOBS, on jobs.>, which stays as it is if it exists.
	Streams []jetstream.StreamConfig
	// VerifyStreams only checks the streams, for a NATS user without the right to change them.
	VerifyStreams bool
	// APIPrefix is where the API of JetStream is, such as $JS.hub.API for the domain hub. Empty means $JS.API.
	APIPrefix string
	// Program is the name of the program that owns Repeat and Subjects. Different programs that share a database need different
	// names, and the same Streams and Subscriptions. Empty means "worker".
	Program string
	// Repeat lists the program's schedules, and replaces the program's previous list. Schedules of other programs and of
	// jetbox.every are not affected.
	Repeat []Repeat
	// Subjects lists the program's rules, and replaces the program's previous list. Other rules in jetbox.subject are not affected.
	// Subject is another name of [Rule].
	Subjects []Subject
	// Subscriptions import the events of other services. Only the leader runs them.
	Subscriptions []Subscription
	// Retention is how long published messages stay in the outbox, for a replay. Zero means 24 hours.
	Retention time.Duration
	// Lease is how long a relay that died keeps others from taking over. Zero means 4 seconds.
	Lease time.Duration
	// FallbackPoll is how often an idle relay asks Postgres when no writer has rung. That finds the messages of
	// sessions that have switched jetbox.doorbell off. If an idle relay freezes, another one takes over after this time
	// and Lease. Zero means 30 seconds.
	FallbackPoll time.Duration
	// DrainTimeout bounds how long Run finishes the batches in flight once its context is done. Zero means 10 seconds.
	DrainTimeout time.Duration
	// ConfirmGrace is how old a published message must be before the relay compares it with the inboxes. Zero means 5s.
	ConfirmGrace time.Duration
	// Deprecated: the relay compares with the inboxes of all consumers. Both change nothing.
	ConfirmConsumer, ConfirmStream string
	// PublishAfterStandby is the application_name of a standby. The relay then publishes only what that standby has on
	// disk, so a failover to it takes back no message that was published. Empty means that the relay waits for none.
	PublishAfterStandby string
	// OwnBroker says that the NATS server ends with this process, and that other relays have servers of their own, as in
	// package embedded. A relay that takes the lead then empties its work queues, and publishes again what has not ended.
	// A relay that loses its server takes no part in the leader election until it has connected again.
	OwnBroker bool
	// Lead is called when the relay takes the lead under a new epoch, and runs as long as it leads. If it returns an
	// error, the relay gives up the lead. Nil does nothing.
	Lead func(ctx context.Context, epoch int64) error
	// Owner names this relay, and no other, in jetbox.relay_lease. Empty means host, process and a random part.
	Owner string
	// BeforeConnect is called with a copy of the configuration before each connection to Postgres, as in pgxpool.Config. Use it
	// for passwords that expire. It may be nil.
	BeforeConnect func(context.Context, *pgx.ConnConfig) error
	// Logger receives what an operator should see. Nil means slog.Default().
	Logger *slog.Logger
	// Metrics is where the relay registers its metrics. If nil, they are not registered.
	Metrics prometheus.Registerer
	// Traces makes spans for messages whose header traceparent is sampled, such as otel.GetTracerProvider(). Nil makes none.
	Traces trace.TracerProvider
}

func (c RelayConfig) withDefaults() RelayConfig {
	if len(c.Streams) == 0 {
		c.Streams = []jetstream.StreamConfig{streams.Default()}
	}
	c.Streams = c.withImports()
	c.Program = cmp.Or(c.Program, "worker")
	c.Retention = cmp.Or(c.Retention, 24*time.Hour)
	c.Lease = cmp.Or(c.Lease, 4*time.Second)
	c.FallbackPoll = cmp.Or(c.FallbackPoll, 30*time.Second)
	c.DrainTimeout = cmp.Or(c.DrainTimeout, 10*time.Second)
	c.ConfirmGrace = cmp.Or(c.ConfirmGrace, 5*time.Second)
	if c.Owner == "" {
		host, _ := os.Hostname() // only a label: the random part makes it unique
		c.Owner = fmt.Sprintf("%s/%d/%s", host, os.Getpid(), rand.Text()[:6])
	}
	c.Logger = cmp.Or(c.Logger, slog.Default())
	return c
}

func (c RelayConfig) validate() error {
	var errs []error
	check := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	check(c.Lease >= time.Second, "lease %v is under 1s: a slow round trip would lose it", c.Lease)
	check(c.Retention >= time.Minute, "retention %v is under 1m", c.Retention)
	check(c.FallbackPoll >= 0 && c.FallbackPoll <= time.Minute, "FallbackPoll %v is not within a minute", c.FallbackPoll)
	check(c.ConfirmGrace >= 0, "ConfirmGrace %v is negative", c.ConfirmGrace)
	check(c.DrainTimeout >= 0, "DrainTimeout %v is negative", c.DrainTimeout)
	return errors.Join(append(errs, c.validateSubscriptions())...)
}

// Repeat is a message that the relay enqueues at each time of Cron. The database checks every field.
type Repeat struct {
	Name string // by which people and later definitions call it
	Cron string // five fields, or a word such as @daily, or @every 10s
	// TimeZone is the time zone of Cron, such as Europe/Berlin. Empty means UTC. If the machine has no time zone files,
	// the program must import time/tzdata.
	TimeZone string
	Subject  string
	Key      string
	Headers  map[string]string
	Payload  json.RawMessage // empty means {}
	Queue    bool            // run it even if the last run is not done; by default that time is skipped
}

// Rule sets order and limits for the messages whose subject matches Pattern. If several patterns match, the longest
// counts. Zero means no limit.
type Rule struct {
	Pattern string `json:"subject"` // such as jobs.email or orders.>
	// If Ordered, one key's effects commit in the order of the outbox. A dead letter holds up its key, unless SkipDead.
	Ordered  bool `json:"ordered"`
	SkipDead bool `json:"skip_dead"`
	// If Fair, keys take turns: however many messages one key has waiting, another key's new message begins after at
	// most one turn of each other key.
	Fair bool `json:"fair"`
	// How many messages may be at work at once, and how many may begin in a second: of all, and of each key.
	AtOnce          int     `json:"at_once,omitempty"`
	AtOncePerKey    int     `json:"at_once_per_key,omitempty"`
	PerSecond       float64 `json:"per_second,omitempty"`
	PerSecondPerKey float64 `json:"per_second_per_key,omitempty"`
}
