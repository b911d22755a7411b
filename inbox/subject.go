package inbox

import (
	"context"
	"database/sql"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox"
	"github.com/jetboxhq/jetbox/inbox/internal/sqltx"
)

// On calls fn for each message whose subject matches, for effects outside the database. fn runs at least once for
// each message, and many calls run at once. Send the message's IdempotencyKey along, so that the other service
// recognises a second call. The inbox gets the result after fn has returned.
func On[T, R any](subject jetbox.Subject[T], fn func(ctx context.Context, msg Message[T]) (R, error)) Handler {
	return Handle(string(subject), fn)
}

// OnTx calls fn for each message whose subject matches. What fn writes through tx happens exactly once: tx also
// records the message as processed, with R as its JSON result. The worker commits tx for many messages.
//
// If fn fails for a message, the transaction is rolled back, and fn is called again for all of its messages, now with
// savepoints: only the one that failed gets another attempt. What fn does outside of tx may happen more than once.
//
// Each statement of fn waits for its answer from Postgres. Calls do not share these round trips, because a call that
// waits for others may hold a lock that they need. OnBatch with a pgx.Batch has one round trip for many messages.
//
// T is decoded from JSON; a T of []byte or json.RawMessage gets the bytes.
func OnTx[T, R any](subject jetbox.Subject[T], fn func(ctx context.Context, tx pgx.Tx, msg Message[T]) (R, error)) Handler {
	return HandleTx(string(subject), fn)
}

// OnBatch is OnTx for many messages in one call, to be written with one statement. fn returns one result for
// each message, in their order. After an error it gets fewer messages at a time, in the end one by one.
func OnBatch[T, R any](subject jetbox.Subject[T], fn func(ctx context.Context, tx pgx.Tx, msgs []Message[T]) ([]R, error)) Handler {
	return HandleBatch(string(subject), fn)
}

// OnSQLTx is OnTx with a transaction of database/sql, for what is written with GORM, ent, bun, sqlx or sqlc. Its effects
// happen exactly once, too. A subject without a declaration can be a constant string.
//
// tx is the worker's transaction: Commit and Rollback fail, and savepoints work. jetbox.SQL(tx) enqueues in it. Each
// call costs some 10 µs more than one of OnTx, beside what the ORM itself takes.
//
// tx does not belong to the application's *sql.DB, so database/sql refuses tx.StmtContext for statements that were prepared
// there. Pass the text of the query to tx instead: pgx prepares it once per connection. With sqlc, use New(tx), not WithTx(tx).
func OnSQLTx[T, R any](subject jetbox.Subject[T], fn func(ctx context.Context, tx *sql.Tx, msg Message[T]) (R, error)) Handler {
	return HandleTx(string(subject), func(ctx context.Context, tx pgx.Tx, msg Message[T]) (result R, err error) {
		err = sqltx.Run(ctx, tx, errTxOwned, func(tx *sql.Tx) (err error) {
			result, err = fn(ctx, tx, msg)
			return err
		})
		return result, err
	})
}
