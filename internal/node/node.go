// Package node assembles the relay and the worker of one process. The commands of the binary and package embedded both use it.
package node

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/nats/fleet"
	"github.com/jetboxhq/jetbox/internal/nats/natsconn"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/outbox"
)

// NATS is the NATS server that a process uses.
type NATS struct {
	Fleet    *fleet.Member   // provides the embedded server; nil if the server is external
	External natsconn.Config // used if Fleet is nil
	Options  []nats.Option
	Log      *slog.Logger
}

// Dial returns the function that connects one part of the process, such as "relay" or "worker".
func (n NATS) Dial(part string) func() (*nats.Conn, error) {
	dial := n.External.Dial
	switch {
	case n.Fleet != nil && part == "relay":
		// A relay publishes only while it is the leader, and the leader always uses its own server.
		dial = n.Fleet.DialOwn
	case n.Fleet != nil:
		dial = n.Fleet.Dial
	}
	return func() (*nats.Conn, error) {
		return dial("jetbox "+part, "_INBOX_"+part, slices.Concat([]nats.Option{natsconn.LogTo(n.Log)}, n.Options)...)
	}
}

// Run calls do. With the embedded server, it follows the leader while do is running.
func (n NATS) Run(ctx context.Context, do func(context.Context) error) error {
	if n.Fleet == nil {
		return do(ctx)
	}
	return n.Fleet.Run(ctx, do)
}

// RelayConfig returns cfg with a Lead hook. When the relay becomes the leader, the hook tells the other processes of db which
// NATS server to use.
func (n NATS) RelayConfig(db *pgx.ConnConfig, cfg outbox.RelayConfig) outbox.RelayConfig {
	if n.Fleet != nil {
		cfg.OwnBroker, cfg.Lead = true, n.Fleet.Lead
	} else if db != nil {
		cfg.Lead = fleet.StandAside(fleet.Config{DB: db, BeforeConnect: cfg.BeforeConnect})
	}
	return cfg
}

// AfterRules runs a worker once the relay of the same process has stored its rules. Otherwise a new handler could start
// processing its backlog before its limits apply.
type AfterRules struct {
	Worker *inbox.Worker
	Relay  *outbox.Relay
	Config outbox.RelayConfig
}

// Run waits up to five seconds for the relay to start, and then runs the worker. It does not wait if there is an interest stream,
// which drops the messages that the relay publishes before the worker has subscribed to them.
func (a AfterRules) Run(ctx context.Context) error {
	drops := slices.ContainsFunc(a.Config.Streams, func(s jetstream.StreamConfig) bool { return s.Retention == jetstream.InterestPolicy })
	if len(a.Config.Subjects) > 0 && !drops {
		started := func() (bool, error) { return !errors.Is(a.Relay.Ready(ctx), outbox.ErrStarting), nil }
		_ = wait.Until(ctx, 5*time.Second, started) // the worker runs even if the relay is still starting
	}
	return a.Worker.Run(ctx)
}

// awaitsRelaySQL reports whether the relay is paused, whether the stream $1 is missing from the leader's declared streams, and whether the
// leader uses an external NATS server while this process uses the embedded one, or vice versa. $2 is true if this process uses the embedded
// server, and $3 is the name of its own relay.
const awaitsRelaySQL = `
SELECT EXISTS (SELECT FROM jetbox.relay_lease WHERE paused_until > now()), coalesce((SELECT bool_and(name <> $1) FROM jetbox.relay_stream), false),
	EXISTS (SELECT FROM jetbox.relay_lease WHERE greatest(expires_at, rests_until) > now() AND owner <> $3) AND jetbox.nats_is_embedded() <> $2`

// WorkerReady returns the readiness check for a worker that runs in the same process as a relay. In two cases, the worker counts as ready
// even though it cannot receive messages. While the relay is paused, no embedded server is running, but the process must keep accepting
// jobs. If the leader does not declare the worker's stream or uses a different kind of NATS server, the stream is not created until that
// leader stops, and a rolling deployment stops the old leader only once this process is ready.
func (n NATS) WorkerReady(worker *inbox.Worker, db *pgxpool.Pool, relay outbox.RelayConfig, stream string) func(context.Context) error {
	if stream = cmp.Or(stream, streams.Default().Name); len(relay.Streams) == 0 {
		relay.Streams = []jetstream.StreamConfig{streams.Default()}
	}
	isDeclared := slices.ContainsFunc(relay.Streams, func(s jetstream.StreamConfig) bool { return s.Name == stream })
	return func(ctx context.Context) error {
		var paused, isNew, switches bool
		err := worker.Ready(ctx)
		if err == nil || db.QueryRow(ctx, awaitsRelaySQL, stream, n.Fleet != nil, relay.Owner).Scan(&paused, &isNew, &switches) != nil {
			return err
		}
		if (paused || switches) && n.Fleet != nil || (isNew || switches) && isDeclared && errors.Is(err, jetstream.ErrStreamNotFound) {
			return nil
		}
		return err
	}
}
