package database

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// Native returns a pgx transaction that is part of tx. It returns tx itself unless tx is the result of jetbox.SQL. In that case
// the driver must be pgx's, and nothing else may use tx concurrently. The result must not be committed or rolled back.
//
// Native is for tests, because it bypasses the locking of database/sql.
func Native(ctx context.Context, tx pgx.Tx) (pgx.Tx, error) {
	if tx.Conn() != nil {
		return tx, nil
	}
	var found connFinder
	if _, err := tx.Exec(ctx, "SELECT", &found); err != nil {
		return nil, fmt.Errorf(`this operation requires an open transaction from the database/sql driver "pgx" (github.com/jackc/pgx/v5/stdlib): %w`, err)
	}
	// Send a no-op instead of BEGIN, because the transaction has already begun.
	return found.conn.BeginTx(ctx, pgx.TxOptions{BeginQuery: "SELECT"})
}

// connFinder is a query argument that captures the connection on which pgx runs the query.
type connFinder struct{ conn *pgx.Conn }

// RewriteQuery implements pgx.QueryRewriter.
func (f *connFinder) RewriteQuery(_ context.Context, conn *pgx.Conn, sql string, args []any) (string, []any, error) {
	f.conn = conn
	return sql, args, nil
}
