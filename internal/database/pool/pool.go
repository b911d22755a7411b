// Package pool opens jetbox's connection pools. It is separate from package database so that producers do not link pgxpool.
package pool

import (
	"context"
	"math"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/multitracer"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// A pool soon closes the connections that a burst has opened, to free them for the application. checkEvery must exceed idleTime: each
// check reverses the order in which pgxpool hands out idle connections, so an occasional query would keep two of them open.
const (
	idleTime   = 5 * time.Second
	checkEvery = 6 * time.Second
)

// ConfigOf returns a copy of the configuration of db that can be changed and passed to New, even if db is from pgxpool.New2.
func ConfigOf(db *pgxpool.Pool) *pgxpool.Config {
	cfg := db.Config()
	cfg.ConnConfig = database.Editable(cfg.ConnConfig)
	if options := cfg.New2Options; options != nil && options.ConnectTimeout != nil {
		cfg.ConnConfig.ConnectTimeout = *options.ConnectTimeout
	}
	return cfg
}

// New returns a pool whose connections may go through any pooler. It does not wait for Postgres, and does not change cfg.
// The sessions have the database's settings, unless the caller has applied database.OwnSessions to cfg.
func New(ctx context.Context, cfg *pgxpool.Config) (*pgxpool.Pool, error) {
	return NewWithExtra(ctx, cfg, 0)
}

// NewWithExtra is like New, but a busy pool may open up to n connections beyond cfg.MaxConns while Postgres has room for them.
func NewWithExtra(ctx context.Context, cfg *pgxpool.Config, n int32) (db *pgxpool.Pool, err error) {
	cfg = cfg.Copy()
	growing, background := &growth{line: make(chan struct{}, 1), extra: extra{regular: math.MaxInt32}}, make(backgroundLimit, MaxBackground)
	if n > 0 {
		growing.extra.regular, cfg.MaxConns = cfg.MaxConns, cfg.MaxConns+n
		growing.extra.due.Store(new(time.Now()))
	}
	database.OwnDriver(cfg.ConnConfig)
	if !strings.Contains(cfg.ConnString(), "pool_max_conn_idle_time") {
		cfg.MaxConnIdleTime, cfg.HealthCheckPeriod = min(cfg.MaxConnIdleTime, idleTime), min(cfg.HealthCheckPeriod, checkEvery)
	}
	tracer := cfg.ConnConfig.Tracer
	tracers := multitracer.New()
	if tracer != nil {
		tracers = multitracer.New(tracer)
	}
	tracers.PoolAcquireTracers = append(tracers.PoolAcquireTracers, background, growing)
	tracers.PoolReleaseTracers = append(tracers.PoolReleaseTracers, background)
	cfg.ConnConfig.Tracer = tracers
	trackSessions(cfg)
	if cfg.ShouldPing == nil {
		cfg.ShouldPing = func(ctx context.Context, p pgxpool.ShouldPingParams) bool {
			doubtful := p.IdleDuration > time.Second || database.MayHaveTimedOut(p.Conn.PgConn(), p.IdleDuration)
			return doubtful && database.Ping(ctx, p.Conn) != nil // the pool's own ping costs a transaction, so it only confirms a failure
		}
	}
	dropReadOnly(cfg)
	var pooler fullPooler
	if cfg.New2Options == nil {
		prepareConnections(cfg, tracer, &pooler)
		db, err = pgxpool.NewWithConfig(ctx, cfg)
	} else {
		tracers.ConnectTracers = append(tracers.ConnectTracers, &pooler)
		db, err = new2(ctx, cfg, &pooler)
	}
	pooler.db.Store(db)
	return db, err
}

// prepareConnections gives each new connection the application's own tracer, and a query mode that suits its pooler.
func prepareConnections(cfg *pgxpool.Config, tracer pgx.QueryTracer, pooler *fullPooler) {
	var mode atomic.Int32 // the query mode that database.Open has chosen, or zero before the first connection
	hook := cfg.BeforeConnect
	cfg.BeforeConnect = func(ctx context.Context, next *pgx.ConnConfig) error {
		next.Tracer = tracer
		if hook != nil {
			if err := hook(ctx, next); err != nil {
				return err
			}
		}
		if mode.Load() == 0 {
			conn, err := database.Open(ctx, next)
			if err != nil {
				return err
			}
			mode.Store(int32(conn.Config().DefaultQueryExecMode))
			_ = conn.Close(ctx) // nothing was written, so the error does not matter
		}
		database.AwaitSession(&next.Config)
		next.DefaultQueryExecMode = pgx.QueryExecMode(mode.Load())
		addRecorder(&next.BuildFrontend, &next.AfterConnect, &next.OnPgError)
		pooler.watch(&next.Config)
		return pooler.admit(ctx, next.ConnectTimeout)
	}
}

// new2 opens a pool whose configuration comes from pgxpool.New2. Without a BeforeConnect hook, the pool cannot adapt its query mode
// to a pooler, so it uses prepared statements only if the application's pool does.
func new2(ctx context.Context, cfg *pgxpool.Config, pooler *fullPooler) (*pgxpool.Pool, error) {
	database.AwaitSession(&cfg.ConnConfig.Config)
	pooler.watch(&cfg.ConnConfig.Config)
	conn, err := database.Connect2Options(cfg.ConnConfig)
	if err != nil {
		return nil, err
	}
	addRecorder(&conn.BuildFrontend, &conn.ConnectOptions2.AfterConnect, &conn.OnPgError)
	conn.AfterConnect = recorded(conn.AfterConnect)
	options := *cfg.New2Options
	options.Connection = conn
	options.MaxConns, options.MinConns, options.MinIdleConns = cfg.MaxConns, &cfg.MinConns, &cfg.MinIdleConns
	options.MaxConnIdleTime, options.HealthCheckPeriod = &cfg.MaxConnIdleTime, cfg.HealthCheckPeriod
	options.AfterConnect, options.PrepareConn, options.BeforeClose, options.ShouldPing = cfg.AfterConnect, cfg.PrepareConn, cfg.BeforeClose, cfg.ShouldPing
	return pgxpool.New2(ctx, cfg.ConnString(), options)
}

// trackSessions gives each connection its Session once the hooks have run, and ends that session with the connection.
func trackSessions(cfg *pgxpool.Config) {
	afterConnect, beforeClose := recorded(cfg.AfterConnect), cfg.BeforeClose
	cfg.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
		defer startSession(conn.PgConn())
		return afterConnect(ctx, conn)
	}
	cfg.BeforeClose = func(conn *pgx.Conn) {
		if beforeClose != nil {
			beforeClose(conn)
		}
		endPooledSession(conn)
	}
}

const closeTimeout = time.Second

// Close closes db, but returns after at most one second. By itself, pgx waits 15 seconds for an unresponsive session, which would
// exceed the shutdown timeout.
func Close(db *pgxpool.Pool) {
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		db.Close()
	}()
	wait.Within(context.Background(), closed, closeTimeout)
}

// dropReadOnly makes the pool replace a read-only session one second after its first use. A session keeps the
// default_transaction_read_only that its database or role had when it began, even if that setting has since been removed.
func dropReadOnly(cfg *pgxpool.Config) {
	const firstUse = "jetbox.read_only_since"
	prepare, acquire := cfg.PrepareConn, cfg.BeforeAcquire //nolint:staticcheck // applications may still use the deprecated hook
	cfg.PrepareConn = func(ctx context.Context, conn *pgx.Conn) (bool, error) {
		if session := conn.PgConn(); session.ParameterStatus("default_transaction_read_only") == "on" {
			if since, used := session.CustomData()[firstUse].(time.Time); !used {
				session.CustomData()[firstUse] = time.Now()
			} else if time.Since(since) > time.Second {
				return false, nil
			}
		}
		if prepare != nil {
			return prepare(ctx, conn)
		}
		return acquire == nil || acquire(ctx, conn), nil
	}
}
