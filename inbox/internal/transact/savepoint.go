package transact

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/internal/database"
)

// savepointTx is the transaction of one call. It sets a savepoint before the call's first statement, if possible in the same round trip.
type savepointTx struct {
	pgx.Tx
	ctx        context.Context    // for the methods that take no context
	goMessage  *delivery.Delivery // the call's message if its handler is in Go and takes one at a time, and otherwise nil
	isSet      bool
	savepoints int // how many savepoints the call has added

	mu   sync.Mutex // held while Transaction.Split uses the connection
	used bool       // the call has used the transaction
}

// use must be called before the call uses the connection.
func (t *savepointTx) use() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.used = true
}

// set sets the savepoint in a separate round trip, unless it is already set.
func (t *savepointTx) set(ctx context.Context) error {
	if t.use(); t.isSet {
		return nil
	}
	if err := database.Exec(ctx, t.Tx, "set a savepoint", store.SavepointSQL); err != nil {
		return err
	}
	t.isSet, t.savepoints = true, t.savepoints+1
	return nil
}

// canUndo reports whether the transaction can continue after the call has failed. It cannot if it was aborted before the savepoint
// was set, because a rollback to the previous savepoint would also undo the previous call.
func (t *savepointTx) canUndo() bool {
	conn := t.Tx.Conn().PgConn()
	return !conn.IsClosed() && !conn.IsBusy() && (conn.TxStatus() == 'T' || conn.TxStatus() == 'E' && t.isSet)
}

// undo rolls back the changes of the call.
func (t *savepointTx) undo(ctx context.Context) error {
	if !t.isSet {
		return nil
	}
	clear(statementsOf(t.Tx.Conn()).described) // after an error, pgx prepares a statement again
	return database.Exec(ctx, t.Tx, "undo", store.UndoSQL)
}

// sendWith sets the savepoint, and sends queries in the same round trip if that is safe. The result is nil if the queries were not sent,
// for example because the savepoint was already set.
func (t *savepointTx) sendWith(ctx context.Context, queries ...*pgx.QueuedQuery) (pgx.BatchResults, error) {
	if t.use(); t.isSet {
		return nil, nil
	}
	known := statementsOf(t.Tx.Conn())
	if slices.ContainsFunc(queries, func(q *pgx.QueuedQuery) bool { return !known.isSafe(q) }) {
		if err := t.set(ctx); err != nil {
			return nil, err
		}
		return nil, known.learn(ctx, queries)
	}
	results := t.Tx.SendBatch(ctx, &pgx.Batch{QueuedQueries: append([]*pgx.QueuedQuery{{SQL: store.SavepointSQL}}, queries...)})
	if _, err := results.Exec(); err != nil {
		return nil, cmp.Or(err, results.Close())
	}
	t.isSet, t.savepoints = true, t.savepoints+1
	return results, nil
}

func (t *savepointTx) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	results, err := t.sendWith(ctx, &pgx.QueuedQuery{SQL: sql, Arguments: args})
	if err != nil {
		return pgconn.CommandTag{}, err
	} else if results == nil {
		return t.Tx.Exec(ctx, sql, args...)
	}
	tag, err := results.Exec()
	return tag, cmp.Or(err, results.Close())
}

func (t *savepointTx) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	results, err := t.sendWith(ctx, &pgx.QueuedQuery{SQL: sql, Arguments: args})
	if err != nil {
		return t.Tx.Query(ctx, store.SavepointSQL, failure{err})
	} else if results == nil {
		return t.Tx.Query(ctx, sql, args...)
	}
	rows, err := results.Query()
	if err != nil {
		return rows, cmp.Or(err, results.Close())
	}
	return batchRows{rows, results}, nil
}

func (t *savepointTx) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	results, err := t.sendWith(ctx, &pgx.QueuedQuery{SQL: sql, Arguments: args})
	if err != nil {
		return t.Tx.QueryRow(ctx, store.SavepointSQL, failure{err})
	} else if results == nil {
		return t.Tx.QueryRow(ctx, sql, args...)
	}
	return batchRow{results}
}

func (t *savepointTx) SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults {
	results, err := t.sendWith(ctx, b.QueuedQueries...)
	if err != nil {
		b = &pgx.Batch{QueuedQueries: []*pgx.QueuedQuery{{SQL: store.SavepointSQL, Arguments: []any{failure{err}}}}}
	}
	if results == nil {
		return t.Tx.SendBatch(ctx, b)
	}
	return results
}

func (t *savepointTx) Begin(ctx context.Context) (pgx.Tx, error) {
	if err := t.set(ctx); err != nil {
		return nil, err
	}
	t.savepoints++
	return t.Tx.Begin(ctx)
}

func (t *savepointTx) Prepare(ctx context.Context, name, sql string) (*pgconn.StatementDescription, error) {
	if err := t.set(ctx); err != nil {
		return nil, err
	}
	return t.Tx.Prepare(ctx, name, sql)
}

func (t *savepointTx) CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, rows pgx.CopyFromSource) (int64, error) {
	if err := t.set(ctx); err != nil {
		return 0, err
	}
	return t.Tx.CopyFrom(ctx, table, columns, rows)
}

func (t *savepointTx) LargeObjects() pgx.LargeObjects {
	t.Conn()
	return t.Tx.LargeObjects()
}

// Conn cannot return an error, so it closes the connection if the savepoint cannot be set. The call's next statement then fails.
func (t *savepointTx) Conn() *pgx.Conn {
	if t.set(t.ctx) != nil {
		_ = t.Tx.Conn().Close(t.ctx) // the connection is unusable afterwards even if this fails
	}
	return t.Tx.Conn()
}

// failure is an argument that makes pgx fail a statement with an error, without sending it.
type failure struct{ err error }

func (f failure) RewriteQuery(context.Context, *pgx.Conn, string, []any) (string, []any, error) {
	return "", nil, f.err
}

// batchRows are the rows of the last query of a batch. Closing them also closes the batch. The rows report the batch's error.
type batchRows struct {
	pgx.Rows
	batch pgx.BatchResults
}

func (r batchRows) Next() bool {
	if r.Rows.Next() {
		return true
	}
	r.Close()
	return false
}

// Scan also closes the rows after an error, as pgx does.
func (r batchRows) Scan(dest ...any) error {
	err := r.Rows.Scan(dest...)
	if err != nil {
		r.Close()
	}
	return err
}

func (r batchRows) Close() {
	r.Rows.Close()
	_ = r.batch.Close() // Err returns the query's error, and a broken connection fails the call anyway
}

// batchRow is the row of the last query of a batch.
type batchRow struct{ batch pgx.BatchResults }

func (r batchRow) Scan(dest ...any) error {
	return cmp.Or(r.batch.QueryRow().Scan(dest...), r.batch.Close())
}
