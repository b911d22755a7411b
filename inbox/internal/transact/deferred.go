package transact

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
)

// Deferred constraints and triggers normally run during the COMMIT, which must never be cancelled. They can wait for locks
// just like a handler, so the worker runs them earlier: as part of the call if the transaction has a single message, and
// otherwise after the last call.

// ErrDeferredBlocked means that a deferred constraint or trigger was waiting for a lock in a shared transaction. It is unknown
// which message has caused the wait.
var ErrDeferredBlocked = errors.New("a deferred constraint or trigger was waiting for a lock in a shared transaction")

// fireDeferred runs the pending deferred constraints and triggers. As during the COMMIT, they run with the worker's role and
// without a statement_timeout.
func fireDeferred(ctx context.Context, tx pgx.Tx) error {
	if err := intact(tx); err != nil {
		return err
	}
	var b pgx.Batch
	b.Queue(`SELECT pg_catalog.set_config('role', $1, true), pg_catalog.set_config('statement_timeout', '0', true)`, tx.Conn().PgConn().CustomData()[roleKey])
	b.Queue(`SET CONSTRAINTS ALL IMMEDIATE`)
	b.Queue(`SET CONSTRAINTS ALL DEFERRED`) // the application's triggers on jetbox's tables must still wait for the COMMIT
	if err := tx.Conn().SendBatch(ctx, &b).Close(); err != nil {
		return fmt.Errorf("run the deferred constraints and triggers: %w", err)
	}
	return nil
}

// sharedTriggerTime is how long deferred triggers may run in a shared transaction. After that, they are treated as blocked, so that the
// slow message ends up in its own transaction, where its handler's timeout applies.
const sharedTriggerTime = 5 * time.Second

// fireShared runs the deferred constraints and triggers of all calls in a shared transaction.
func (t *Transaction) fireShared(ctx context.Context) error {
	watch := t.watchLocks(ctx, sharedTriggerTime, 0)
	err := fireDeferred(ctx, t.Tx)
	if watch.stop(); watch.cancelled {
		return ErrDeferredBlocked
	}
	return err
}
