package pool

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
)

// extra decides whether a busy pool may open more connections than its regular size. Each extra connection needs a new check that
// Postgres has room, so that many processes growing at the same time cannot exhaust its connections.
type extra struct {
	regular int32
	allowed atomic.Int32              // the size for which the latest check has found room, or zero once that permission has been used
	due     atomic.Pointer[time.Time] // the earliest time for the next check, or nil if no caller has asked for one
}

// allows reports whether a pool with the given number of connections may open another one.
func (e *extra) allows(connections int32) bool {
	if connections < e.regular {
		return true
	}
	if connections < e.allowed.Swap(0) {
		e.due.Store(new(time.Now()))
		return true
	}
	e.due.CompareAndSwap(nil, new(time.Now().Add(growPeriod)))
	return false
}

// check runs the check if it is due. It borrows conn, which a caller has just acquired, because a busy pool has no idle connection.
func (e *extra) check(ctx context.Context, db *pgxpool.Pool, conn *pgx.Conn) {
	due := e.due.Load()
	if due == nil || time.Now().Before(*due) || !e.due.CompareAndSwap(due, nil) {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	s := db.Stat()                                                    // Postgres may not count the connections that are still being opened
	if room, err := database.HasRoom(ctx, conn); room && err == nil { // if the connection is broken, the caller's own statement reports that
		e.allowed.Store(s.TotalConns() - s.ConstructingConns() + 1)
	}
}
