// Package embedded runs all of jetbox inside an application: the relay, the worker, and the NATS server between them.
// The application needs only its Postgres database.
//
// Any number of processes can share the database. One process is elected leader and runs the relay. Every process runs
// a worker, and any of them can be killed safely: Postgres stores every message and every effect, so losing the NATS
// server loses no data. This guarantee covers work queues that are fed by the outbox and read by these workers. A
// stream that other programs read or write needs an external NATS: set Config.NATSURL.
package embedded

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/database/pool"
	"github.com/jetboxhq/jetbox/internal/host/datadir"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/nats/fleet"
	"github.com/jetboxhq/jetbox/internal/nats/natsconn"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/node"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/migrations"
	"github.com/jetboxhq/jetbox/outbox"
)

// Config configures an App. The zero value is ready for production.
type Config struct {
	// Dir is where the NATS server keeps its files. Each process on a machine needs its own directory. If the files are
	// damaged, deleted or from another database, Run discards them and publishes the unfinished messages again. This
	// process cannot become the leader while Dir is not writable. The default is the directory "jetbox-data".
	Dir string
	// Advertise is the host and port at which other machines reach the NATS server of this process, such as
	// 10.0.0.5:4222. The connections are encrypted. If Advertise is empty, the server listens on a free port of the loopback
	// interface. A process that cannot reach the server directly connects to it through Postgres, which is slower.
	Advertise string
	// NATSURL is the address of an external NATS, or several addresses separated by commas. If it is set, no NATS server is
	// embedded, and Dir and Advertise are ignored.
	NATSURL string
	// NATSOptions are added to each connection to NATSURL, for example for credentials or TLS.
	NATSOptions []nats.Option
	// Relay configures streams, schedules and rules. Relay.Program defaults to Worker.Consumer, and Relay.BeforeConnect
	// is replaced by the pool's BeforeConnect hook.
	Relay outbox.RelayConfig
	// Worker configures concurrency, retries, middleware and hooks.
	Worker inbox.WorkerConfig
	// Logger is used if Relay or Worker has no logger of its own. Nil means slog.Default().
	Logger *slog.Logger
}

func (c Config) withDefaults() Config {
	c.Dir = cmp.Or(c.Dir, "jetbox-data")
	c.Logger = cmp.Or(c.Logger, slog.Default())
	c.Relay.Logger = cmp.Or(c.Relay.Logger, c.Logger)
	c.Worker.Logger = cmp.Or(c.Worker.Logger, c.Logger)
	c.Relay.Program = cmp.Or(c.Relay.Program, c.Worker.Consumer)
	if c.Relay.Owner == "" {
		host, _ := os.Hostname() // the host name is only a label; the random suffix makes the owner unique
		c.Relay.Owner = fmt.Sprintf("%s/%d/%s", host, os.Getpid(), rand.Text()[:6])
	}
	return c
}

// checkSubjects returns an error for each handler whose subject the worker's stream does not accept.
func (c Config) checkSubjects(handlers []inbox.Handler) error {
	declared := c.Relay.Streams
	if len(declared) == 0 {
		declared = []jetstream.StreamConfig{streams.Default()}
	}
	name := cmp.Or(c.Worker.Stream, streams.Default().Name)
	i := slices.IndexFunc(declared, func(s jetstream.StreamConfig) bool { return s.Name == name })
	switch {
	case i < 0 && c.NATSURL != "": // another program may have created the stream
		return nil
	case i < 0:
		return fmt.Errorf("Worker.Stream is %s, which is not in Relay.Streams: declare it there, or use %s", name, declared[0].Name)
	}
	accepted := slices.Clone(declared[i].Subjects)
	for _, s := range c.Relay.Subscriptions {
		accepted = append(accepted, s.Subjects...)
	}
	var errs []error
	for _, h := range handlers {
		if !wildcard.Overlap(accepted, []string{h.Subject()}) {
			errs = append(errs, fmt.Errorf("stream %s does not accept subject %s, so its handler would never run: add the subject to Relay.Streams, or use one that matches %v",
				name, h.Subject(), accepted))
		}
	}
	return errors.Join(errs...)
}

// App is the relay, the worker and the NATS server of one process.
type App struct {
	db       *pgxpool.Config // the configuration of the application's pool
	role     string          // the role that the application's AfterConnect hook switches to; set before anything connects
	cfg      Config
	handlers []inbox.Handler
	nats     node.NATS
	relay    *outbox.Relay
	ready    func(context.Context) error // the worker's readiness check; set before the relay starts
	started  atomic.Bool
}

// New checks the configuration, including its schedules, its rules and the subjects of the handlers, and returns an App. It does no I/O.
//
// The App opens its own connections with the configuration of db, so it does not use up the application's pool. All of them use
// the pool's BeforeConnect hook. The pool's AfterConnect hook runs on the handlers' connections, and if it sets a role, the
// other connections use that role too.
func New(db *pgxpool.Pool, cfg Config, handlers ...inbox.Handler) (*App, error) {
	if err := errors.Join(cfg.Relay.Validate(), cfg.checkSubjects(handlers)); err != nil {
		return nil, fmt.Errorf("embedded: %w", err)
	}
	return newApp(db, cfg, handlers)
}

// Run is like [New] followed by [App.Run], but is more tolerant. It logs an invalid schedule or rule instead of
// failing, and it starts even if a handler has a subject that the worker's stream does not accept.
func Run(ctx context.Context, db *pgxpool.Pool, cfg Config, handlers ...inbox.Handler) error {
	app, err := newApp(db, cfg, handlers)
	if err != nil {
		return err
	}
	return app.Run(ctx)
}

func newApp(db *pgxpool.Pool, cfg Config, handlers []inbox.Handler) (_ *App, err error) {
	if db == nil {
		return nil, errors.New("embedded: the pool is nil: pass one from pgxpool.New")
	}
	cfg = cfg.withDefaults()
	a := &App{db: pool.ConfigOf(db), handlers: slices.Clone(handlers)}
	cfg.Relay.BeforeConnect = a.beforeConnect
	if a.nats, err = chooseNATS(a.db.ConnConfig, cfg); err != nil {
		return nil, fmt.Errorf("embedded: %w", err)
	}
	cfg.Relay = a.nats.RelayConfig(a.db.ConnConfig, cfg.Relay)
	if a.relay, err = outbox.NewRelay(a.db.ConnConfig, a.nats.Dial("relay"), cfg.Relay); err != nil {
		return nil, fmt.Errorf("embedded: %w", err)
	}
	a.cfg = cfg
	// This worker only checks the configuration. Run creates the real one, because its size depends on the server.
	cfg.Worker.Metrics = nil
	if _, err := inbox.NewWorker(db, a.nats.Dial("worker"), cfg.Worker, handlers...); err != nil {
		return nil, fmt.Errorf("embedded: %w", err)
	}
	return a, nil
}

func chooseNATS(db *pgx.ConnConfig, cfg Config) (node.NATS, error) {
	if cfg.NATSURL != "" {
		n := node.NATS{External: natsconn.Config{URL: cfg.NATSURL}, Options: cfg.NATSOptions, Log: cfg.Logger}
		if err := n.External.Validate(); err != nil {
			return n, errors.New(strings.ReplaceAll(err.Error(), "NATS_URL", "NATSURL"))
		}
		return n, nil
	}
	if cfg.Advertise != "" {
		if err := fleet.CheckAdvertise(cfg.Advertise); err != nil {
			return node.NATS{}, fmt.Errorf("invalid Advertise: %w", err)
		}
	}
	return node.NATS{Log: cfg.Logger, Fleet: fleet.New(fleet.Config{
		DB: db, BeforeConnect: cfg.Relay.BeforeConnect, Owner: cfg.Relay.Owner, Dir: cfg.Dir, Advertise: cfg.Advertise, Logger: cfg.Logger,
	})}, nil
}

func (a *App) beforeConnect(ctx context.Context, db *pgx.ConnConfig) error {
	node.UseRole(db, a.role)
	if a.db.BeforeConnect == nil {
		return nil
	}
	return a.db.BeforeConnect(ctx, db)
}

// Run waits for Postgres, migrates the schema jetbox if necessary, and processes messages until ctx is done. It then finishes the
// work in progress and returns nil. It returns an error only if it cannot recover by itself. Run can be called only once.
func (a *App) Run(ctx context.Context) (err error) {
	if a.started.Swap(true) {
		return errors.New("embedded: Run was already called: create another App with New")
	}
	var limit int
	a.role, err = node.Schema{
		DB:    a.db,
		Limit: &limit,
		Waiting: func(err error) {
			a.cfg.Logger.LogAttrs(ctx, slog.LevelWarn, "waiting for Postgres", slog.Any("error", err))
		},
		Migrate: func(ctx context.Context, db *pgx.ConnConfig) error {
			_, err := migrations.Up(ctx, db)
			return err
		},
	}.Prepare(ctx)
	if err != nil || ctx.Err() != nil {
		return wait.UnlessDone(ctx, fmt.Errorf("embedded: %w", err))
	}
	budget := node.NewBudget(ctx, node.Parts{Relay: &a.cfg.Relay, Worker: &a.cfg.Worker, Handlers: a.handlers}, limit, a.cfg.Logger)
	own := a.db.Copy()
	own.MinConns, own.MinIdleConns = 0, 0
	node.UseRole(own.ConnConfig, a.role)
	db, err := budget.OpenWorkerPool(ctx, own)
	if err != nil {
		return fmt.Errorf("embedded: %w", err)
	}
	defer pool.Close(db)
	worker, err := inbox.NewWorker(db, a.nats.Dial("worker"), a.cfg.Worker, a.handlers...)
	if err != nil {
		return fmt.Errorf("embedded: %w", err)
	}
	a.ready = a.nats.WorkerReady(worker, db, a.cfg.Relay, a.cfg.Worker.Stream)
	if member := a.nats.Fleet; member != nil {
		if err := member.Start(); datadir.IsUnwritable(err) {
			return fmt.Errorf("embedded: %w: set Config.Dir to a writable directory", err)
		} else if err != nil {
			return fmt.Errorf("embedded: %w", err)
		}
		defer func() { err = errors.Join(err, member.Close()) }()
	}
	return a.nats.Run(ctx, func(ctx context.Context) error {
		g, ctx := errgroup.WithContext(ctx)
		g.Go(func() error { return a.relay.Run(ctx) })
		g.Go(func() error { return node.AfterRules{Worker: worker, Relay: a.relay, Config: a.cfg.Relay}.Run(ctx) })
		return g.Wait()
	})
}

// Ready returns nil while the App is processing messages, and otherwise the reason why it is not. Use it as a readiness probe.
func (a *App) Ready(ctx context.Context) error {
	if err := a.relay.Ready(ctx); err != nil {
		return err
	}
	return a.ready(ctx)
}
