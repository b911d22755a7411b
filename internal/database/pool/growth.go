package pool

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

const (
	// growDelay is how long a pool must have been short of connections before it grows. Statements that overlap only briefly
	// therefore share one connection.
	growDelay = 50 * time.Millisecond
	// growPeriod is how long the pool may grow after that, and how long growth is suspended after Postgres has refused a connection.
	growPeriod = 2 * time.Second
	// patientDelay is how long a periodic task waits for a pool's only connection.
	patientDelay = 500 * time.Millisecond
)

// growth makes callers wait for one of a pool's open connections while the pool should not grow. By itself, pgxpool connects whenever no
// connection is idle, and fails the caller if Postgres refuses. growth is a tracer, because no other hook runs before that decision.
type growth struct {
	line     chan struct{}             // held by the first waiting caller, so that callers are served in order
	admitted atomic.Int32              // the callers that are about to take a connection
	from     atomic.Pointer[time.Time] // the start of the latest or next period in which the pool may grow
	extra    extra
}

// TraceAcquireStart is called by pgxpool, which fails the caller afterwards if ctx is done.
func (g *growth) TraceAcquireStart(ctx context.Context, db *pgxpool.Pool, _ pgxpool.TraceAcquireStartData) context.Context {
	if ctx.Value(patientKey{}) != nil && g.awaitOnly(ctx, db) {
		return ctx
	}
	select {
	case g.line <- struct{}{}:
		defer func() { <-g.line }()
		for !g.admits(db) && wait.Sleep(ctx, time.Millisecond) {
		}
	case <-ctx.Done():
	}
	g.admitted.Add(1)
	return ctx
}

// awaitOnly waits until the pool's only connection is free, without delaying other callers. It reports whether the caller is admitted.
func (g *growth) awaitOnly(ctx context.Context, db *pgxpool.Pool) bool {
	ctx, cancel := context.WithTimeout(ctx, patientDelay)
	defer cancel()
	for waiting := true; waiting && db.Stat().TotalConns() == 1; waiting = wait.Sleep(ctx, 5*time.Millisecond) {
		if g.admitted.Add(1) == 1 && db.Stat().IdleConns() > 0 {
			return true
		}
		g.admitted.Add(-1)
	}
	return false
}

// admits reports whether a caller would get an idle connection, would wait in pgxpool's own queue, or may open a connection.
func (g *growth) admits(db *pgxpool.Pool) bool {
	ahead := g.admitted.Load()
	s := db.Stat()
	if s.IdleConns() > max(ahead-s.ConstructingConns(), 0) || s.TotalConns()+ahead == 0 || s.TotalConns()-s.ConstructingConns() == s.MaxConns() {
		return true
	}
	if from := g.from.Load(); from != nil && time.Since(*from) < growPeriod {
		return time.Since(*from) >= 0 && g.extra.allows(s.TotalConns()+max(ahead-s.ConstructingConns()-s.IdleConns(), 0))
	}
	g.from.Store(new(time.Now().Add(growDelay)))
	return false
}

// TraceAcquireEnd is called by pgxpool.
func (g *growth) TraceAcquireEnd(ctx context.Context, db *pgxpool.Pool, end pgxpool.TraceAcquireEndData) {
	if database.IsOutOfConnections(end.Err) {
		g.from.Store(new(time.Now().Add(growPeriod)))
	}
	g.admitted.Add(-1)
	if end.Conn != nil {
		g.extra.check(ctx, db, end.Conn)
	}
}
