package transact

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// Deferred constraints and triggers normally run during the COMMIT, which must never be cancelled. They can wait for locks
// just like a handler, so the worker runs them earlier: as part of the call if the transaction has a single message, and
// otherwise after the last call.

// fireDeferred runs the pending deferred constraints and triggers. As during the COMMIT, they run with the worker's role and
// without a statement_timeout.
func (t *Transaction) fireDeferred(ctx context.Context, tx pgx.Tx) error {
	if err := t.intact(); err != nil || !t.hasBegun() {
		return err
	}
	var b pgx.Batch
	t.queueUser(&b)
	b.Queue(`SELECT pg_catalog.set_config('role', $1, true), pg_catalog.set_config('statement_timeout', '0', true)`, t.guard.role)
	b.Queue(`SET CONSTRAINTS ALL IMMEDIATE`)
	b.Queue(`SET CONSTRAINTS ALL DEFERRED`) // the application's triggers on jetbox's tables must still wait for the COMMIT
	if err := tx.SendBatch(ctx, &b).Close(); err != nil {
		return fmt.Errorf("run the deferred constraints and triggers: %w", err)
	}
	return nil
}

// fireShared runs the deferred constraints and triggers of all calls in a shared transaction. If they are blocked or slow, the
// transaction fails, so that the message that is responsible ends up in its own transaction, where its handler's timeout applies.
func (t *Transaction) fireShared(ctx context.Context) error {
	watch := t.watch(ctx, &lockWatch{shared: true, limit: slowCall})
	err := t.fireDeferred(ctx, t.Tx)
	if watch.stop(); watch.cancelled != nil && err != nil {
		return watch.cancelled
	}
	return err
}
