package pool

import (
	"context"
	"errors"
	"math"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// fullPooler limits a pool's attempts to grow while its pooler has no free session. PgBouncer does not notice when a waiting client
// disconnects, so each failed attempt counts toward max_client_conn for two minutes.
type fullPooler struct {
	db      atomic.Pointer[pgxpool.Pool]
	triedAt atomic.Pointer[time.Time] // the time of the last attempt, or nil if that attempt got a session
}

const growEvery = 15 * time.Second

// admit waits until the next attempt to connect is allowed. It fails only after the connect timeout, which gives Acquire time to find
// an existing connection.
func (p *fullPooler) admit(ctx context.Context, timeout time.Duration) error {
	for start := time.Now(); !p.mayTry(); {
		if time.Since(start) > timeout || !wait.Sleep(ctx, slowConnect) {
			return database.ErrNoSession
		}
	}
	return nil
}

// TraceConnectStart calls admit for a pool from pgxpool.New2, which has no BeforeConnect hook. ctx already carries the connect timeout.
func (p *fullPooler) TraceConnectStart(ctx context.Context, _ pgx.TraceConnectStartData) context.Context {
	_ = p.admit(ctx, math.MaxInt64) // fails only if ctx is done, which pgx then reports
	return ctx
}

// TraceConnectEnd implements pgx.ConnectTracer.
func (*fullPooler) TraceConnectEnd(context.Context, pgx.TraceConnectEndData) {}

// watch notes whether each connection of cfg gets a session. Call database.AwaitSession first.
func (p *fullPooler) watch(cfg *pgconn.Config) {
	validate := cfg.ValidateConnect
	cfg.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		err := validate(ctx, conn)
		if errors.Is(err, database.ErrNoSession) {
			p.triedAt.Store(new(time.Now()))
		} else {
			p.triedAt.Store(nil)
		}
		return err
	}
}

// mayTry reports whether the caller may open a connection. A pool that has no connections tries more often.
func (p *fullPooler) mayTry() bool {
	last, interval := p.triedAt.Load(), growEvery
	if last == nil {
		return true
	}
	if s := p.db.Load().Stat(); s.TotalConns() == s.ConstructingConns() {
		interval = 2 * time.Second
	}
	return time.Since(*last) > interval && p.triedAt.CompareAndSwap(last, new(time.Now()))
}

// slowConnect is how long Acquire waits for a new connection before it looks for an existing one.
const slowConnect = 250 * time.Millisecond

// Acquire is like db.Acquire, but stops waiting for a slow new connection when an existing one becomes free. A full pooler keeps
// new connections waiting until they time out.
func Acquire(ctx context.Context, db *pgxpool.Pool) (*pgxpool.Conn, error) {
	for {
		waiting, cancel := context.WithCancel(ctx)
		watch := time.AfterFunc(slowConnect, func() {
			for wait.Sleep(waiting, slowConnect/10) {
				if s := db.Stat(); s.ConstructingConns() > 0 && s.IdleConns() > 0 {
					cancel()
				}
			}
		})
		conn, err := db.Acquire(waiting)
		abandoned := err != nil && waiting.Err() != nil && ctx.Err() == nil
		watch.Stop()
		cancel()
		if !abandoned {
			return conn, err
		}
	}
}
