package turns

import (
	"context"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/semaphore"

	"github.com/jetboxhq/jetbox/internal/database"
)

const (
	borrowTimeout  = 100 * time.Millisecond // how long a periodic task may delay a turn
	connectTimeout = 5 * time.Second
	keepOpen       = 20 * time.Second // how long an unneeded connection stays open, and the retry delay after a refused connection
)

// Connections provides the Giver's connection. The Giver has a dedicated connection only while messages hold turns. At other times, and if
// Postgres refuses another connection, it borrows the connection of the leader's periodic tasks.
type Connections struct {
	Shared *pgx.Conn
	InUse  *semaphore.Weighted // guards Shared
	Open   func(context.Context) (*pgx.Conn, error)

	own                *pgx.Conn
	neededAt, failedAt time.Time
}

// connect sets g.conn until release is called. It fails only if ctx is done.
func (g *Giver) connect(ctx context.Context, busy bool) (release func(), err error) {
	if busy {
		g.neededAt = time.Now()
	} else if time.Since(g.neededAt) > keepOpen {
		g.closeOwn(ctx)
	}
	if g.own == nil && !busy {
		brief, cancel := context.WithTimeout(ctx, borrowTimeout)
		defer cancel()
		if release, err := g.borrow(brief); err == nil {
			return release, nil
		}
	}
	if g.own == nil && time.Since(g.failedAt) > keepOpen {
		limited, cancel := context.WithTimeout(ctx, connectTimeout)
		defer cancel()
		if g.own, err = g.Open(limited); err != nil {
			g.failedAt = time.Now()
			g.Log.LogAttrs(ctx, slog.LevelDebug, "could not open a connection for giving turns, so a shared one is used", slog.Any("error", err))
		}
	}
	if g.own == nil {
		return g.borrow(ctx)
	}
	g.conn = g.own
	return func() {}, nil
}

func (g *Giver) borrow(ctx context.Context) (release func(), err error) {
	g.conn = g.Shared
	return func() { g.InUse.Release(1) }, g.InUse.Acquire(ctx, 1)
}

func (g *Giver) closeOwn(ctx context.Context) {
	if g.own != nil {
		_ = database.Close(ctx, g.own) // the server notices a closed socket too
		g.own = nil
	}
}
