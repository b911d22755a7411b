package transact

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database"
)

// A call that waits for a lock in a shared transaction delays the other messages, and keeps their locks held. The transaction
// can then deadlock with the application, even if no single message would. Such a call is therefore cancelled, and its
// message runs again in its own transaction. A lock_timeout would be simpler, but EXCEPTION WHEN OTHERS in a handler would
// catch its error, whereas it does not catch a cancellation.

// lockCheckInterval is how often a running call is checked for a lock wait. It is well below the default deadlock_timeout.
const lockCheckInterval = 250 * time.Millisecond

var errBlocked = errors.New("a handler was waiting for a lock in a shared transaction")

// watchLocks periodically checks whether the running statement of t is waiting for a lock. In a shared transaction, it cancels
// such a statement, and stop reports whether that happened. In any other transaction, the checks become less frequent over time, and
// stop reports the result of the last check. No statement is cancelled after stop has returned.
func (t *Transaction) watchLocks(ctx context.Context) (stop func() (waited bool)) {
	conn, began := t.Tx.Conn().PgConn(), time.Now()
	interval := func() time.Duration {
		if t.shared {
			return lockCheckInterval
		}
		return max(lockCheckInterval/3, time.Since(began)/2)
	}
	var mu sync.Mutex // guards the variables below, and is held while the cancellation is sent
	var timer *time.Timer
	var stopped, waited bool
	mu.Lock()
	defer mu.Unlock()
	timer = time.AfterFunc(interval(), func() {
		ctx, cancel := context.WithTimeout(ctx, 4*lockCheckInterval)
		defer cancel()
		var blocked bool
		err := t.pool.QueryRow(ctx, `SELECT pg_catalog.pg_blocking_pids($1) <> '{}'`, t.backend).Scan(&blocked)
		mu.Lock()
		defer mu.Unlock()
		// If the check or the cancellation fails, the call keeps waiting, and the next check tries again.
		switch {
		case stopped:
			return
		case !t.shared:
			waited = blocked || waited && err != nil
		case blocked:
			waited = true
			_ = conn.CancelRequest(ctx)
		}
		timer.Reset(interval())
	})
	return func() bool {
		mu.Lock()
		defer mu.Unlock()
		stopped = true
		timer.Stop()
		return waited
	}
}

// runHandler calls the handler of ds. In a shared transaction, it fails with errBlocked if the call was cancelled because it waited
// for a lock. In any other transaction, the call may wait until it times out, and then fails with verdict.ErrLocked.
func (t *Transaction) runHandler(ctx context.Context, ds []*delivery.Delivery) ([]*string, error) {
	tx := ds[0].Handler.Isolation.Watch(t.Tx)
	if t.backend == 0 {
		return t.calls.Run(ctx, tx, ds)
	}
	stop := t.watchLocks(ctx)
	results, err := t.calls.Run(ctx, tx, ds)
	switch waited := stop(); {
	case t.shared && (waited || isTimeout(err) && !errors.Is(err, verdict.ErrTimeout) && ctx.Err() == nil):
		// A statement_timeout can expire before the first check. Whether a lock caused it becomes clear when the message runs alone.
		return nil, errors.Join(errBlocked, err)
	case waited && isTimeout(err):
		return nil, fmt.Errorf("%w: %w", verdict.ErrLocked, err)
	}
	return results, err
}

// isTimeout reports whether a call was ended by its own timeout or by statement_timeout.
func isTimeout(err error) bool {
	return (database.Code(err) == "57014" || errors.Is(err, verdict.ErrTimeout)) && !errors.Is(err, verdict.ErrAbandoned) && !errors.Is(err, verdict.ErrCancelled)
}
