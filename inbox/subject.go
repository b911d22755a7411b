package inbox

import (
	"context"
	"database/sql"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox"
	"github.com/jetboxhq/jetbox/inbox/internal/sqltx"
)

// On returns a handler for effects outside the database, such as HTTP calls. fn is called at least once for each message
// whose subject matches, and many calls run concurrently. Its result is recorded in the inbox after it has returned, so
// a crash can cause a second call. Pass the message's IdempotencyKey to the other service, so that it can recognize the
// duplicate.
func On[T, R any](subject jetbox.Subject[T], fn func(ctx context.Context, msg Message[T]) (R, error)) Handler {
	return Handle(string(subject), fn)
}

// OnTx returns a handler for effects in the database. What fn writes through tx happens exactly once for each message whose subject
// matches, because the same transaction records the message as processed, with R as its JSON result. The worker commits tx.
//
// During a burst, many messages share one transaction, and each has a savepoint. fn is called once per attempt, and only after the previous
// message with the same key has been committed. An attempt is repeated if the transaction cannot be committed, or if one of fn's
// statements was cancelled because it kept the other messages waiting. Effects outside tx therefore happen at least once.
//
// Each statement of fn takes a round trip to Postgres. [OnBatch] with a pgx.Batch needs only one round trip for many messages.
//
// The payload is decoded from JSON, unless T is []byte or json.RawMessage.
func OnTx[T, R any](subject jetbox.Subject[T], fn func(ctx context.Context, tx pgx.Tx, msg Message[T]) (R, error)) Handler {
	return HandleTx(string(subject), fn)
}

// OnBatch is like [OnTx], but passes many messages to each call, so that fn can write them with one statement. fn must return one
// result per message, in the same order. After an error, fn is called with smaller batches until the failing message is found.
func OnBatch[T, R any](subject jetbox.Subject[T], fn func(ctx context.Context, tx pgx.Tx, msgs []Message[T]) ([]R, error)) Handler {
	return HandleBatch(string(subject), fn)
}

// OnSQLTx is like [OnTx], but passes a database/sql transaction, for code that uses GORM, ent, bun, sqlx or sqlc. Its
// effects also happen exactly once. An undeclared subject can be passed as a string constant.
//
// tx is the worker's transaction: Commit and Rollback return an error, but savepoints work. Use jetbox.SQL(tx) to
// enqueue messages in it. Each call costs about 10 µs more than with OnTx, plus the ORM's own overhead.
//
// tx does not belong to the application's *sql.DB, so database/sql refuses tx.StmtContext for statements that were
// prepared there. Pass the text of the query to tx instead: pgx prepares it once per connection. With sqlc, use
// New(tx), not WithTx(tx).
func OnSQLTx[T, R any](subject jetbox.Subject[T], fn func(ctx context.Context, tx *sql.Tx, msg Message[T]) (R, error)) Handler {
	return HandleTx(string(subject), func(ctx context.Context, tx pgx.Tx, msg Message[T]) (result R, err error) {
		err = sqltx.Run(ctx, tx, errTxOwned, func(tx *sql.Tx) (err error) {
			result, err = fn(ctx, tx, msg)
			return err
		})
		return result, err
	})
}
