// Package embedded runs all of jetbox inside an application: the relay, the worker, and the NATS server between them.
// The application needs its Postgres and nothing else.
//
// Start it in one process or in ten that share the database. One of them leads, the workers of all work, and any of them
// may be killed: Postgres has every message and every effect, so the NATS server may be lost with its process. That
// holds for work queues that are fed by the outbox and read by these workers. A stream that keeps its messages for other
// readers, or gets some from other writers, needs a NATS that runs by itself: use packages outbox and inbox with it.
package embedded

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/fleet"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/migrations"
	"github.com/jetboxhq/jetbox/outbox"
)

// Config tunes what runs. The zero value is ready for production.
type Config struct {
	// Dir is where the NATS server keeps its files. Each process on a machine needs its own directory. If the files are
	// damaged, deleted or from another database, Run discards them and publishes the unfinished messages again. While Dir
	// cannot be written, this process cannot be the leader. Empty means the directory jetbox-data.
	Dir string
	// Advertise is the host and port at which other machines reach the NATS server of this process, such as
	// 10.0.0.5:4222. The connections are encrypted. Empty means that all processes are on one machine, and the server
	// listens only on the loopback, at a port that is free.
	Advertise string
	// Relay and Worker are as in their packages.
	Relay  outbox.RelayConfig
	Worker inbox.WorkerConfig
	// Logger receives what an operator should see, where Relay and Worker have none. Nil means slog.Default().
	Logger *slog.Logger
}

// Run waits for Postgres, migrates the schema jetbox, and then runs relay, worker and NATS server until ctx is done. It finishes the work
// in progress and returns nil. It returns an error only if it cannot recover by itself. It makes connections of its own
// with the configuration of db, so that the application keeps those of its pool.
func Run(ctx context.Context, db *pgxpool.Pool, cfg Config, handlers ...inbox.Handler) (err error) {
	if db == nil {
		return errors.New("embedded: no pool: pass one of pgxpool.New")
	}
	cfg = cfg.withDefaults()
	if cfg.Advertise != "" {
		if err := fleet.CheckAdvertise(cfg.Advertise); err != nil {
			return fmt.Errorf("embedded: Advertise: %w", err)
		}
	}
	own := db.Config()
	database.OwnDriver(own.ConnConfig)
	own.ConnConfig.OnNotice = inbox.OnNotice
	own.MaxConns = max(own.MaxConns, int32(cfg.Worker.Connections()))
	pool, err := pgxpool.NewWithConfig(ctx, own)
	if err != nil {
		return fmt.Errorf("embedded: %w", err)
	}
	defer pool.Close()

	member := fleet.New(fleet.Config{DB: own.ConnConfig, Owner: cfg.Relay.Owner, Dir: cfg.Dir, Advertise: cfg.Advertise, Logger: cfg.Logger})
	cfg.Relay.Lead, cfg.Relay.OwnBroker = member.Lead, true
	relay, err := outbox.NewRelay(own.ConnConfig, dialer(member.DialOwn, "relay"), cfg.Relay)
	if err != nil {
		return fmt.Errorf("embedded: %w", err)
	}
	worker, err := inbox.NewWorker(pool, dialer(member.Dial, "worker"), cfg.Worker, handlers...)
	if err != nil {
		return fmt.Errorf("embedded: %w", err)
	}
	if err := migrate(ctx, own.ConnConfig, cfg.Logger); ctx.Err() != nil || err != nil {
		return wait.UnlessDone(ctx, fmt.Errorf("embedded: %w", err))
	}
	if err := member.Start(); err != nil {
		return fmt.Errorf("embedded: %w", err)
	}
	defer func() { err = errors.Join(err, member.Close()) }()
	return member.Run(ctx, func(ctx context.Context) error {
		g, ctx := errgroup.WithContext(ctx)
		g.Go(func() error { return relay.Run(ctx) })
		g.Go(func() error { return worker.Run(ctx) })
		return g.Wait()
	})
}

func (c Config) withDefaults() Config {
	c.Dir = cmp.Or(c.Dir, "jetbox-data")
	c.Logger = cmp.Or(c.Logger, slog.Default())
	c.Relay.Logger = cmp.Or(c.Relay.Logger, c.Logger)
	c.Worker.Logger = cmp.Or(c.Worker.Logger, c.Logger)
	if c.Relay.Owner == "" {
		host, _ := os.Hostname() // only a label: the random part makes it unique
		c.Relay.Owner = fmt.Sprintf("%s/%d/%s", host, os.Getpid(), rand.Text()[:6])
	}
	return c
}

// migrate needs no right to change the schema where that is new enough.
func migrate(ctx context.Context, db *pgx.ConnConfig, log *slog.Logger) error {
	conn, err := database.Connect(ctx, db, time.Second)
	if errors.Is(err, database.ErrUnreachable) && ctx.Err() == nil {
		log.LogAttrs(ctx, slog.LevelWarn, "waiting for Postgres", slog.Any("error", err))
	}
	for errors.Is(err, database.ErrUnreachable) && ctx.Err() == nil {
		conn, err = database.Connect(ctx, db, time.Minute)
	}
	if err != nil {
		return err
	}
	err = migrations.Check(ctx, conn)
	_ = conn.Close(ctx) // it has only read
	if errors.Is(err, migrations.ErrVersion) {
		_, err = migrations.Up(ctx, db)
	}
	return err
}

// dialer returns what connects a part of this process.
func dialer(dial func(name, inboxPrefix string, more ...nats.Option) (*nats.Conn, error), part string) func() (*nats.Conn, error) {
	return func() (*nats.Conn, error) { return dial("jetbox "+part, "_INBOX_"+part, nats.Timeout(5*time.Second)) }
}
