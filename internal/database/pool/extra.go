package pool

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// extra decides whether a busy pool may open more connections than its regular size. Each extra connection needs a new check that
// Postgres has room, so that many processes growing at the same time cannot exhaust its connections.
type extra struct {
	regular int32
	allowed atomic.Bool               // the latest check has found room, and no connection has been opened since
	due     atomic.Pointer[time.Time] // the earliest time for the next check, or nil if no caller has asked for one
}

// allows reports whether a pool with the given number of connections may open another one.
func (e *extra) allows(connections int32) bool {
	if connections < e.regular {
		return true
	}
	if e.allowed.Swap(false) {
		e.due.Store(new(time.Now()))
		return true
	}
	e.due.CompareAndSwap(nil, new(time.Now().Add(growPeriod)))
	return false
}

// check runs the check if it is due. It borrows conn, which a caller has just acquired, because a busy pool has no idle connection.
func (e *extra) check(ctx context.Context, conn *pgx.Conn) {
	due := e.due.Load()
	if due == nil || time.Now().Before(*due) || !e.due.CompareAndSwap(due, nil) {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	room, err := database.HasRoom(ctx, conn)
	e.allowed.Store(room && err == nil) // if the connection is broken, the caller's own statement reports that
}
