// Package node assembles the relay and the worker of one process. The commands of the binary and package embedded both use it.
package node

import (
	"context"
	"log/slog"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/fleet"
	"github.com/jetboxhq/jetbox/internal/natsconn"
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

// WorkerPool returns a copy of db that suits a worker with the configuration cfg.
func WorkerPool(db *pgxpool.Config, cfg inbox.WorkerConfig) *pgxpool.Config {
	db = db.Copy()
	db.ConnConfig.OnNotice = inbox.OnNotice
	db.MaxConns = int32(cfg.Connections())
	return db
}

const relayPausedSQL = `SELECT EXISTS (SELECT FROM jetbox.relay_lease WHERE paused_until > now())`

// WorkerReady returns the readiness check for a worker that runs beside a relay. A process that starts while the relay is paused has
// no embedded server to connect to. It counts as ready nevertheless, because it must keep accepting jobs.
func (n NATS) WorkerReady(worker *inbox.Worker, db *pgxpool.Pool) func(context.Context) error {
	return func(ctx context.Context) error {
		err, paused := worker.Ready(ctx), false
		if err != nil && n.Fleet != nil && db.QueryRow(ctx, relayPausedSQL).Scan(&paused) == nil && paused {
			return nil
		}
		return err
	}
}

// Subjects returns the subjects of handlers.
func Subjects(handlers []inbox.Handler) (subjects []string) {
	for _, h := range handlers {
		subjects = append(subjects, h.Subject())
	}
	return subjects
}
