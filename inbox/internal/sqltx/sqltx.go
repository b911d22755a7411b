// Package sqltx lets a handler use the worker's transaction as a *sql.Tx. It is a driver for database/sql whose only
// connection is that transaction.
//
// pgx's own database/sql driver cannot be used, because it does not accept a connection that is already open.
package sqltx

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

// Run calls the function do with a *sql.Tx that runs its statements on tx. The Commit and Rollback methods of the
// *sql.Tx do nothing except return the error in the argument "owned". The *sql.Tx cannot be used after do returns.
func Run(ctx context.Context, tx pgx.Tx, owned error, do func(*sql.Tx) error) error {
	c := &conn{tx: tx, owned: owned}
	db := sql.OpenDB(c)
	std, err := db.BeginTx(ctx, nil)
	if err != nil {
		return errors.Join(fmt.Errorf("begin a database/sql transaction: %w", err), db.Close())
	}
	// The cleanup is deferred so that it also runs if the callback panics. The errors of Rollback and Close are
	// ignored, because both only release local resources, and the callback may already have ended the sql.Tx.
	defer func() { _, _ = std.Rollback(), db.Close() }()
	err = do(std)
	if err != nil && strings.Contains(err.Error(), "statement from different database used") { // database/sql has no sentinel for this error
		return fmt.Errorf("%w: a statement that was prepared on a *sql.DB cannot run in a handler's transaction. "+
			"Pass the text of the query to tx instead; with sqlc, use New(tx), not WithTx(tx)", err)
	}
	return err
}

// conn implements driver.Connector, driver.Conn and driver.Tx for a sql.DB that runs a single transaction.
type conn struct {
	tx    pgx.Tx
	owned error
}

func (c *conn) Connect(context.Context) (driver.Conn, error) { return c, nil }
func (c *conn) Driver() driver.Driver                        { return nil }
func (c *conn) Close() error                                 { return nil }

func (c *conn) Begin() (driver.Tx, error) { return c, nil }

func (c *conn) Commit() error   { return c.owned }
func (c *conn) Rollback() error { return c.owned }

// CheckNamedValue accepts every argument, because pgx can encode more types than database/sql allows by default.
func (c *conn) CheckNamedValue(*driver.NamedValue) error { return nil }

func (c *conn) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	tag, err := c.tx.Exec(ctx, query, values(args)...)
	return driver.RowsAffected(tag.RowsAffected()), err
}

func (c *conn) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	all := append([]any{resultFormats}, values(args)...)
	r, err := c.tx.Query(ctx, query, all...)
	if err != nil {
		return nil, err
	}
	first := r.Next() // the columns are unknown until the first row has been read
	if err := r.Err(); err != nil {
		return nil, err
	}
	return &rows{Rows: r, types: c.tx.Conn().TypeMap(), ahead: true, more: first}, nil
}

func values(args []driver.NamedValue) []any {
	list := make([]any, len(args))
	for i, a := range args {
		list[i] = a.Value
	}
	return list
}

func (c *conn) Prepare(query string) (driver.Stmt, error) { return stmt{c, query}, nil }

// stmt holds only the text of a statement, because pgx prepares and caches statements itself.
type stmt struct {
	conn  *conn
	query string
}

func (s stmt) Close() error  { return nil }
func (s stmt) NumInput() int { return -1 } // -1 leaves it to Postgres to check the number of arguments

func (s stmt) ExecContext(ctx context.Context, args []driver.NamedValue) (driver.Result, error) {
	return s.conn.ExecContext(ctx, s.query, args)
}

func (s stmt) QueryContext(ctx context.Context, args []driver.NamedValue) (driver.Rows, error) {
	return s.conn.QueryContext(ctx, s.query, args)
}

// Exec and Query are never called, because database/sql prefers ExecContext and QueryContext.
func (s stmt) Exec([]driver.Value) (driver.Result, error) { return nil, errors.ErrUnsupported }
func (s stmt) Query([]driver.Value) (driver.Rows, error)  { return nil, errors.ErrUnsupported }
