package inbox

import (
	"context"
	"database/sql"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox"
	"github.com/jetboxhq/jetbox/inbox/internal/sqltx"
)

// On is Handle for a subject that is declared with the type of its payload.
func On[T, R any](subject jetbox.Subject[T], fn func(ctx context.Context, msg Message[T]) (R, error)) Handler {
	return Handle(string(subject), fn)
}

// OnTx is HandleTx for a subject that is declared with the type of its payload.
func OnTx[T, R any](subject jetbox.Subject[T], fn func(ctx context.Context, tx pgx.Tx, msg Message[T]) (R, error)) Handler {
	return HandleTx(string(subject), fn)
}

// OnBatch is HandleBatch for a subject that is declared with the type of its payload.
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
