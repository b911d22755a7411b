package postgres

import (
	"context"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/semaphore"

	"github.com/jetboxhq/jetbox/internal/database"
)

const (
	borrowTimeout  = 100 * time.Millisecond // how long a periodic task may delay a borrower
	connectTimeout = 5 * time.Second
	keepOpen       = 20 * time.Second // how long an unneeded connection stays open, and the retry delay after a refused connection
)

// Borrower provides the connection for work that must not wait for the leader's periodic tasks. It borrows the tasks' connection if that is
// free, or if Postgres refuses another one. Otherwise it opens a dedicated connection. Only one goroutine may use it.
type Borrower struct {
	Shared *pgx.Conn
	InUse  *semaphore.Weighted // guards Shared
	Open   func(context.Context) (*pgx.Conn, error)
	Log    *slog.Logger

	own                *pgx.Conn
	neededAt, failedAt time.Time
}

// Acquire returns a connection to use until release is called. A caller that is busy gets a dedicated connection even if the shared one
// is free. Acquire fails only if ctx is done.
func (b *Borrower) Acquire(ctx context.Context, busy bool) (conn *pgx.Conn, release func(), err error) {
	if busy {
		b.neededAt = time.Now()
	}
	b.CloseUnneeded(ctx)
	if b.own == nil && !busy {
		brief, cancel := context.WithTimeout(ctx, borrowTimeout)
		defer cancel()
		if conn, release, err := b.borrow(brief); err == nil {
			return conn, release, nil
		}
	}
	if b.own == nil && time.Since(b.failedAt) > keepOpen {
		limited, cancel := context.WithTimeout(ctx, connectTimeout)
		defer cancel()
		b.neededAt = time.Now()
		if b.own, err = b.Open(limited); err != nil {
			b.failedAt = time.Now()
			b.Log.LogAttrs(ctx, slog.LevelDebug, "could not open another connection, so the one for periodic tasks is shared", slog.Any("error", err))
		}
	}
	if b.own == nil {
		return b.borrow(ctx)
	}
	return b.own, func() {}, nil
}

func (b *Borrower) borrow(ctx context.Context) (conn *pgx.Conn, release func(), err error) {
	return b.Shared, func() { b.InUse.Release(1) }, b.InUse.Acquire(ctx, 1)
}

// IsOpen reports whether b has a dedicated connection.
func (b *Borrower) IsOpen() bool { return b.own != nil }

// CloseUnneeded closes the dedicated connection if it has not been needed for a while.
func (b *Borrower) CloseUnneeded(ctx context.Context) {
	if time.Since(b.neededAt) > keepOpen {
		b.Close(ctx)
	}
}

// Close closes the dedicated connection, if there is one.
func (b *Borrower) Close(ctx context.Context) {
	if b.own != nil {
		_ = database.Close(ctx, b.own) // the server notices a closed socket too
		b.own = nil
	}
}
