package isolation

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
)

// Watcher tracks the changes that one handler makes to its session. It is safe for concurrent use. A nil Watcher
// reports no changes.
type Watcher struct {
	Detector *Detector
	Call     string // a call of the handler's SQL function, such as "app.book()", or empty for a handler in Go
	Log      *slog.Logger

	seen atomic.Int64 // the longest-lasting Scope that has been observed so far

	deadlock atomic.Pointer[deadlock] // the most recent deadlock, or nil
}

// Scope returns how long the handler's changes may last. For a SQL function, the result is derived from its current
// source. For a Go handler, it is derived from all the statements that the handler has sent since the worker started.
func (w *Watcher) Scope() Scope {
	switch {
	case w == nil, w.Detector.catalog.Load() == nil: // the queue may ask before the first batch has loaded the catalog
		return None
	case w.Call != "":
		return w.inspect(w.Call)
	}
	return Scope(w.seen.Load())
}

// MayDefer reports whether the database has a deferrable trigger or constraint, which may still be pending after the handler.
func (w *Watcher) MayDefer() bool { return w != nil && w.Detector.catalog.Load().defers }

// NoteFailure is called after a call has failed with err. If an outdated type may have caused the failure, the detector checks the
// types before the next batch, so that the next attempt gets a new session.
func (w *Watcher) NoteFailure(err error) {
	switch e, ok := errors.AsType[*pgconn.PgError](err); {
	case !ok || w == nil:
	case database.HasOutdatedType(e):
		w.Detector.outdateSessions()
	case (strings.HasPrefix(e.Code, "22") || e.Code == "42804") && strings.Contains(e.Where, "PL/pgSQL"):
		w.Detector.expired.Store(true)
	}
}

func (w *Watcher) inspect(sql string) Scope {
	change := w.Detector.Change(sql)
	for seen := w.seen.Load(); seen < int64(change.Scope); seen = w.seen.Load() {
		if !w.seen.CompareAndSwap(seen, int64(change.Scope)) {
			continue
		}
		level, text := slog.LevelInfo, "handler changes transaction state, so each call now runs in its own transaction"
		if change.Scope == Session {
			level, text = slog.LevelWarn, "handler changes its session beyond the COMMIT, so the session is reset after each call, which is slow: use SET LOCAL, set_config with is_local true, ON COMMIT DROP or pg_advisory_xact_lock"
		}
		w.Log.Log(context.Background(), level, text, slog.String("cause", change.Cause))
	}
	return change.Scope
}

// Watch wraps tx so that w sees the statements that the handler sends. The result is the transaction to pass to the
// handler.
func (w *Watcher) Watch(tx pgx.Tx) pgx.Tx {
	if w == nil || w.Call != "" {
		return tx
	}
	return watchedTx{tx, w}
}

// watchedTx passes each statement to a Watcher before running it.
type watchedTx struct {
	pgx.Tx
	watcher *Watcher
}

func (t watchedTx) Begin(ctx context.Context) (pgx.Tx, error) {
	nested, err := t.Tx.Begin(ctx)
	if err != nil {
		return nil, err
	}
	return watchedTx{nested, t.watcher}, nil
}

func (t watchedTx) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	t.watcher.inspect(sql)
	return t.Tx.Exec(ctx, sql, args...)
}

func (t watchedTx) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	t.watcher.inspect(sql)
	return t.Tx.Query(ctx, sql, args...)
}

func (t watchedTx) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	t.watcher.inspect(sql)
	return t.Tx.QueryRow(ctx, sql, args...)
}

func (t watchedTx) Prepare(ctx context.Context, name, sql string) (*pgconn.StatementDescription, error) {
	t.watcher.inspect(sql)
	return t.Tx.Prepare(ctx, name, sql)
}

func (t watchedTx) SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults {
	for _, q := range b.QueuedQueries {
		t.watcher.inspect(q.SQL)
	}
	return t.Tx.SendBatch(ctx, b)
}

func (t watchedTx) CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, rows pgx.CopyFromSource) (int64, error) {
	t.watcher.inspect("COPY " + table.Sanitize())
	return t.Tx.CopyFrom(ctx, table, columns, rows)
}

// UnlockSQL releases the session's advisory locks. Unlike other changes to the session, they survive a rollback.
const UnlockSQL = `SELECT pg_catalog.pg_advisory_unlock_all()`

// QueueReset queues the statements that undo Session-scoped changes. They must follow the COMMIT in the same batch: a
// pooler hands the session to another client as soon as that batch has ended.
//
// A reset also undoes the pool's AfterConnect hook, and the startup parameters that a pooler has applied. The batch sets
// reusable to true if it has succeeded and neither of these applies. Otherwise the caller must close conn.
//
// The batch leaves a transaction open, which the caller rolls back if conn is reusable. If the caller closes conn instead, the open
// transaction makes a pooler discard the session. Otherwise another client could get a session that has lost the settings from
// the pooler's connect_query.
func QueueReset(b *pgx.Batch, pool *pgxpool.Pool, conn *pgx.Conn, reusable *bool) {
	for _, sql := range []string{`BEGIN`, `RESET SESSION AUTHORIZATION`, `RESET ROLE`, `RESET ALL`, `CLOSE ALL`, `DISCARD TEMP`, UnlockSQL, `COMMIT AND CHAIN`} {
		b.Queue(sql)
	}
	b.Queue(`SELECT pg_catalog.pg_backend_pid()`).QueryRow(func(row pgx.Row) error {
		var pid uint32
		err := row.Scan(&pid)
		cfg := pool.Config()
		*reusable = pid == conn.PgConn().PID() && cfg.AfterConnect == nil && cfg.ConnConfig.AfterConnect == nil
		return err
	})
}
