package inbox

import (
	"context"
	"errors"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

var errTxOwned = errors.New("inbox: a handler cannot commit or roll back the worker's transaction: use Begin to create a savepoint")

// handlerTx is the worker's transaction as a handler gets it, or a savepoint in it. It is closed when the handler returns, because the
// connection then runs other jobs, whose transactions a leftover goroutine would otherwise write to.
type handlerTx struct {
	*loan
	tx          pgx.Tx
	isSavepoint bool
}

// loan is the period in which a handler may use its transaction.
type loan struct {
	mu    sync.RWMutex // each method of handlerTx holds it for reading
	ended bool
}

// lend returns tx for a handler. The caller must call end when the handler has returned.
func lend(tx pgx.Tx) handlerTx { return handlerTx{loan: &loan{}, tx: tx} }

// end waits for the methods that are running, and makes all later ones fail.
func (l *loan) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ended = true
}

// closedTx returns pgx.ErrTxClosed from all methods, and has no connection. pgx has no other way to create such a transaction.
var closedTx = func() pgx.Tx {
	var b pgx.Batch
	b.BeginTx(pgx.TxOptions{})
	return pgx.FailedBatchResults(&b, pgx.ErrTxClosed).Tx()
}()

// acquire returns the transaction to use. The caller must call release afterwards.
func (h handlerTx) acquire() pgx.Tx {
	if h.mu.RLock(); h.ended {
		return closedTx
	}
	return h.tx
}

func (h handlerTx) release() { h.mu.RUnlock() }

func (h handlerTx) Begin(ctx context.Context) (pgx.Tx, error) {
	defer h.release()
	savepoint, err := h.acquire().Begin(ctx)
	if err != nil {
		return nil, err
	}
	return handlerTx{h.loan, savepoint, true}, nil
}

func (h handlerTx) Commit(ctx context.Context) error {
	if !h.isSavepoint {
		return errTxOwned
	}
	defer h.release()
	return h.acquire().Commit(ctx)
}

func (h handlerTx) Rollback(ctx context.Context) error {
	if !h.isSavepoint {
		return errTxOwned
	}
	defer h.release()
	return h.acquire().Rollback(ctx)
}

func (h handlerTx) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	defer h.release()
	return h.acquire().Exec(ctx, sql, args...)
}

func (h handlerTx) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	defer h.release()
	return h.acquire().Query(ctx, sql, args...)
}

func (h handlerTx) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	defer h.release()
	return h.acquire().QueryRow(ctx, sql, args...)
}

func (h handlerTx) SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults {
	defer h.release()
	return h.acquire().SendBatch(ctx, b)
}

func (h handlerTx) CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, rows pgx.CopyFromSource) (int64, error) {
	defer h.release()
	return h.acquire().CopyFrom(ctx, table, columns, rows)
}

func (h handlerTx) Prepare(ctx context.Context, name, sql string) (*pgconn.StatementDescription, error) {
	defer h.release()
	return h.acquire().Prepare(ctx, name, sql)
}

func (h handlerTx) LargeObjects() pgx.LargeObjects {
	defer h.release()
	return h.acquire().LargeObjects()
}

func (h handlerTx) Conn() *pgx.Conn {
	defer h.release()
	return h.acquire().Conn()
}
