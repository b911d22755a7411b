package transact

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// lazyTx is a transaction that sends its BEGIN together with its first statement, which saves a round trip. If that statement cannot
// be part of a batch, BEGIN is sent first. It must not embed a pgx.Tx, or a method that pgx adds later could run before BEGIN.
type lazyTx struct {
	conn     *pgx.Conn
	opening  func(*pgx.Batch) // queues BEGIN and the statements that belong to it
	joinable *joinable        // if nil, BEGIN is always sent first
	tx       pgx.Tx           // nil until BEGIN has been sent
	err      error            // the error of BEGIN, if it has failed
}

// beginTimeout limits a BEGIN that is sent by itself. The handler's context cannot do that, because some methods of pgx.Tx take no context.
const beginTimeout = 15 * time.Second

// begun returns the real transaction, and begins it if necessary. If that fails, the connection is closed, so nothing can run on it.
func (l *lazyTx) begun(ctx context.Context) pgx.Tx {
	if l.tx != nil {
		return l.tx
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), beginTimeout)
	defer cancel()
	var b pgx.Batch
	l.opening(&b)
	results := l.conn.SendBatch(ctx, &b)
	l.tx = results.Tx()
	if err := results.Close(); err != nil {
		l.err = errors.Join(fmt.Errorf("begin the transaction: %w", err), l.conn.Close(ctx))
	}
	return l.tx
}

// join sends BEGIN and the queries in one batch, and returns the results of the queries. It returns nil if it has run nothing, because
// BEGIN has already been sent, or pgx cannot prepare or batch a query. The caller then sends the queries in the usual way.
func (l *lazyTx) join(ctx context.Context, queries ...*pgx.QueuedQuery) pgx.BatchResults {
	if l.tx != nil || l.joinable == nil || slices.ContainsFunc(queries, func(q *pgx.QueuedQuery) bool { return !l.joinable.accepts(ctx, l.conn, q) }) {
		return nil
	}
	var b pgx.Batch
	l.opening(&b)
	opening := b.Len()
	for _, q := range queries {
		b.Queue(q.SQL, q.Arguments...).Fn = q.Fn // a copy, because pgx changes the queries that it sends
	}
	results := l.conn.SendBatch(ctx, &b)
	for range opening {
		if _, err := results.Exec(); err != nil {
			if results.Close() != nil && !l.conn.IsClosed() && l.conn.PgConn().TxStatus() == 'I' {
				return nil
			}
			break // the results keep the error
		}
	}
	l.tx = results.Tx()
	return joinedResults{results}
}

func (l *lazyTx) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	if len(args) > 0 { // without arguments, sql may consist of several statements
		if results := l.join(ctx, &pgx.QueuedQuery{SQL: sql, Arguments: args}); results != nil {
			tag, _ := results.Exec() // Close returns the same error
			return tag, results.Close()
		}
	}
	return l.begun(ctx).Exec(ctx, sql, args...)
}

func (l *lazyTx) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	results := l.join(ctx, &pgx.QueuedQuery{SQL: sql, Arguments: args})
	if results == nil {
		return l.begun(ctx).Query(ctx, sql, args...)
	}
	rows, err := results.Query()
	joined := &joinedRows{Rows: rows, results: results}
	return joined, joined.closeAfter(err)
}

func (l *lazyTx) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	if results := l.join(ctx, &pgx.QueuedQuery{SQL: sql, Arguments: args}); results != nil {
		return joinedRow{results}
	}
	return l.begun(ctx).QueryRow(ctx, sql, args...)
}

func (l *lazyTx) SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults {
	if pgx.FailedBatchResults(b, nil).Tx() == nil { // pgx refuses a batch that begins a transaction of its own
		if results := l.join(ctx, b.QueuedQueries...); results != nil {
			return results
		}
	}
	return l.begun(ctx).SendBatch(ctx, b)
}

func (l *lazyTx) CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, rows pgx.CopyFromSource) (int64, error) {
	return l.begun(ctx).CopyFrom(ctx, table, columns, rows)
}

func (l *lazyTx) Prepare(ctx context.Context, name, sql string) (*pgconn.StatementDescription, error) {
	return l.begun(ctx).Prepare(ctx, name, sql)
}

func (l *lazyTx) Begin(ctx context.Context) (pgx.Tx, error) { return l.begun(ctx).Begin(ctx) }
func (l *lazyTx) Commit(ctx context.Context) error          { return l.begun(ctx).Commit(ctx) }
func (l *lazyTx) Rollback(ctx context.Context) error        { return l.begun(ctx).Rollback(ctx) }
func (l *lazyTx) LargeObjects() pgx.LargeObjects            { return l.begun(context.Background()).LargeObjects() }

func (l *lazyTx) Conn() *pgx.Conn { return l.begun(context.Background()).Conn() }

// joinedResults hides the real transaction from a handler, which could otherwise commit it.
type joinedResults struct{ pgx.BatchResults }

func (joinedResults) Tx() pgx.Tx { return nil }

// joinedRow is the row of a query that has shared a batch with BEGIN.
type joinedRow struct{ results pgx.BatchResults }

func (r joinedRow) Scan(dest ...any) error {
	scanErr := r.results.QueryRow().Scan(dest...)
	if err := r.results.Close(); scanErr == nil {
		return err
	}
	return scanErr
}

// joinedRows are the rows of such a query. They close the batch, and so free the connection, whenever pgx closes the rows.
type joinedRows struct {
	pgx.Rows
	results pgx.BatchResults
	err     error // the error of the batch
}

func (r *joinedRows) Close() {
	r.Rows.Close()
	r.err = r.results.Close()
}

func (r *joinedRows) closeAfter(err error) error {
	if err != nil {
		r.Close()
	}
	return err
}

func (r *joinedRows) Next() bool {
	if r.Rows.Next() {
		return true
	}
	r.Close()
	return false
}

func (r *joinedRows) Scan(dest ...any) error { return r.closeAfter(r.Rows.Scan(dest...)) }

func (r *joinedRows) Values() ([]any, error) {
	values, err := r.Rows.Values()
	return values, r.closeAfter(err)
}

func (r *joinedRows) Err() error {
	if err := r.Rows.Err(); err != nil {
		return err
	}
	return r.err
}
