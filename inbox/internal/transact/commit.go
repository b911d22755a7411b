package transact

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database"
)

// preparedKey is the key in a connection's CustomData for the set of statements that a successful Commit has sent.
const preparedKey = "jetbox.prepared"

// reclaimSQL restores the worker's role and the settings of its statements, for the rest of the transaction. Its last two columns are
// the role before and after that change.
var reclaimSQL = database.OursForGoodSQL + `, pg_catalog.current_setting('role'), pg_catalog.set_config('role', $1, true)`

// Send sends statements that have to precede Commit, with the worker's own role and settings.
func (t *Transaction) Send(ctx context.Context, b *pgx.Batch) error {
	if err := t.reclaim(ctx); err != nil {
		return err
	}
	return t.Tx.SendBatch(ctx, b).Close()
}

func (t *Transaction) reclaim(ctx context.Context) error {
	if t.reclaimed {
		return nil
	}
	var b pgx.Batch
	t.reclaimed = true
	t.queueReclaim(&b)
	return t.Tx.SendBatch(ctx, &b).Close()
}

func (t *Transaction) queueReclaim(b *pgx.Batch) {
	if t.hasSavepoint {
		b.Queue(store.ReleaseSQL)
		t.hasSavepoint = false
	}
	t.queueUser(b)
	b.Queue(reclaimSQL, t.guard.role).QueryRow(func(row pgx.Row) error {
		var role string
		err := row.Scan(nil, nil, nil, &role, nil)
		t.changedRole = t.changedRole || role != t.guard.role
		return err
	})
}

func (t *Transaction) changedUser() bool {
	return t.conn.PgConn().ParameterStatus("session_authorization") != t.guard.user
}

// queueUser restores the session's user for the rest of the transaction, if the handler has changed it.
func (t *Transaction) queueUser(b *pgx.Batch) {
	if t.changedUser() {
		b.Queue(`SELECT pg_catalog.set_config('session_authorization', $1, true)`, t.guard.user)
	}
}

// Role returns the worker's own role.
func (t *Transaction) Role() string { return t.guard.role }

// Commit calls record to queue the statements that record the outcomes. It sends them, the COMMIT and the reset of the session in one
// round trip. If Postgres stalls, Commit retries only the recording, because a full rollback would run the handler again.
func (t *Transaction) Commit(ctx context.Context, record func(*pgx.Batch)) error {
	ctx, done := t.postgres.Interruptible(ctx)
	defer done()
	var b pgx.Batch
	if !t.reclaimed {
		t.queueReclaim(&b)
	}
	if t.called != nil {
		b.Queue(store.BeforeRecordSQL)
	}
	for ; ; b = (pgx.Batch{}) {
		record(&b)
		err := t.tryCommit(ctx, &b)
		if t.called == nil || !store.IsStalled(err) {
			return err
		}
		if err := database.Exec(ctx, t.Tx, "try again after a stall", store.UndoRecordSQL); err != nil {
			return fmt.Errorf("%w: %w", verdict.ErrRecord, err)
		}
	}
}

// CommitSuccess is like Commit, but the first statement that record queues must be [store.Store.RecordOne]. That statement restores the
// worker's role and settings itself, so the usual job needs no reclaimSQL. However, it starts with the handler's role and settings. If
// they make it fail, CommitSuccess falls back to Commit. It also uses Commit for a handler's first success, and for every job of a handler
// that Commit has found to change the role.
func (t *Transaction) CommitSuccess(ctx context.Context, record func(*pgx.Batch)) error {
	if t.called == nil {
		return t.Commit(ctx, record)
	}
	if keeps, _ := t.postgres.keepsRole.Load(t.called); keeps == true && !t.hasSavepoint && !t.changedUser() {
		if done, err := t.tryWithoutReclaiming(ctx, record); done {
			return err
		}
	}
	err := t.Commit(ctx, record)
	if t.changedRole {
		t.postgres.keepsRole.Store(t.called, false)
	} else if err == nil {
		t.postgres.keepsRole.LoadOrStore(t.called, true)
	}
	return err
}

// tryWithoutReclaiming records the job and commits without reclaimSQL. It returns false if the caller has to fall back to Commit.
func (t *Transaction) tryWithoutReclaiming(ctx context.Context, record func(*pgx.Batch)) (done bool, err error) {
	ctx, stop := t.postgres.Interruptible(ctx)
	defer stop()
	var b pgx.Batch
	b.Queue(store.BeforeRecordSQL)
	record(&b)
	err = t.tryCommit(ctx, &b)
	stopped := (database.IsForbidden(err) || isTimeout(err)) && !verdict.Is[verdict.CommitError](err)
	if !stopped && !store.IsStalled(err) {
		return true, err
	}
	_, undoErr := t.Tx.Exec(ctx, store.UndoRecordSQL)
	return undoErr != nil, errors.Join(err, undoErr)
}

// tryCommit sends b with the COMMIT. Its errors wrap verdict.ErrRecord.
func (t *Transaction) tryCommit(ctx context.Context, b *pgx.Batch) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("%w: %w", verdict.ErrRecord, store.Explain(err))
		}
	}()
	conn, committed := t.conn, queueCommit(b)
	if t.called == nil {
		return sendWithCommit(ctx, conn, t.Tx.SendBatch, b)
	}
	for _, sql := range t.session.ResetSQL() {
		b.Queue(sql)
	}
	// pgx prepares all new statements of a batch before it runs the first one, and that can fail under a role that the handler has set.
	prepared, _ := conn.PgConn().CustomData()[preparedKey].(map[string]bool)
	isNew := slices.ContainsFunc(b.QueuedQueries, func(q *pgx.QueuedQuery) bool { return !prepared[q.SQL] })
	if isNew {
		if err := t.reclaim(ctx); err != nil {
			return err
		}
	}
	err = sendWithCommit(ctx, conn, t.Tx.SendBatch, b)
	switch {
	case err == nil:
		t.session.Restore(ctx, conn)
	case *committed: // only the reset has failed
		_ = conn.Close(ctx) // the connection is unusable afterwards even if this fails
	default:
		delete(conn.PgConn().CustomData(), preparedKey) // after an error, pgx prepares the statements again
		return err
	}
	if isNew {
		notePrepared(conn.PgConn(), prepared, b)
	}
	return nil
}

func notePrepared(conn *pgconn.PgConn, prepared map[string]bool, b *pgx.Batch) {
	if prepared == nil {
		prepared = map[string]bool{}
		conn.CustomData()[preparedKey] = prepared
	}
	for _, q := range b.QueuedQueries {
		prepared[q.SQL] = true
	}
}

// Release returns the connection to the pool after a successful Commit.
func (t *Transaction) Release() { t.pooled.Release() }

// errMadeReadOnly is not an outage. The job runs again in mode Alone, where it can be recorded.
var errMadeReadOnly = errors.New("the handler has made its transaction read-only, so the job could not be recorded")

// Undo rolls back the transaction after err, and resets the session. ds are the messages that it had started. It returns err, wrapped
// in a verdict.Outage if Postgres itself has failed.
func (t *Transaction) Undo(ctx context.Context, ds []*delivery.Delivery, err error) error {
	if errors.Is(err, verdict.ErrAbandoned) { // the abandoned handler is still using the connection, so close its socket
		return errors.Join(err, t.pooled.Hijack().PgConn().Conn().Close())
	}
	defer t.pooled.Release()
	conn := t.conn
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	// If the rollback fails, Release closes the connection, which has the same effect.
	if t.called == nil || !t.hasBegun() {
		rollBack(ctx, conn)
	} else if conn.PgConn().Exec(ctx, `ROLLBACK; `+strings.Join(t.session.ResetSQL(), "; ")).Close() == nil {
		defer t.session.Restore(ctx, conn)
	} else {
		defer func() { _ = conn.Close(ctx) }() // ending the session resets it too
	}
	writable := func() (writable bool) {
		err := conn.QueryRow(ctx, `SELECT current_setting('transaction_read_only') = 'off'`).Scan(&writable)
		return err == nil && writable
	}
	if t.called != nil && errors.Is(err, verdict.ErrRecord) && database.Code(err) == "25006" && writable() {
		return errMadeReadOnly
	}
	o := verdict.OutageOf(err, conn.IsClosed() && !t.isHandlersDeadline(err), writable)
	if o == nil || errors.Is(err, verdict.ErrLocked) {
		return err
	}
	if o.Blames {
		for _, d := range ds {
			d.CountBroken()
		}
	}
	return o
}

// isHandlersDeadline reports whether a context of the handler's own has ended one of its statements. pgx then closes the connection,
// although Postgres has not failed.
func (t *Transaction) isHandlersDeadline(err error) bool {
	return t.Culprit != nil && (t.lazy == nil || t.lazy.err == nil) && (errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled))
}
