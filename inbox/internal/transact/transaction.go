// Package transact runs messages in one transaction, with a savepoint before each call, and retries during Postgres outages.
// Receiving and acknowledging messages is up to the caller.
package transact

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
	"github.com/jackc/pgx/v5/pgxpool"
	pgxuuid "github.com/vgarvardt/pgx-google-uuid/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/call"
	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/isolation"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/database/pool"
)

// Mode determines how a transaction runs its messages.
type Mode int

// The modes, in the order in which they are tried.
const (
	Shared Mode = iota // any number of messages share the transaction, and a failed call is rolled back alone
	Alone              // the transaction has one message, which the caller has prepared and which is to blame if it fails
)

// Transaction runs messages, and tracks which of them it has finished.
type Transaction struct {
	Tx   pgx.Tx
	Mode Mode

	Finished  []*delivery.Delivery // messages that have run or need not run, so their outcome can be decided
	Unstarted []*delivery.Delivery // messages that are left for another transaction
	Culprit   *delivery.Delivery   // the message whose call has broken the transaction, if that is known

	// OnSlowCall, if set, is called when a call has been running for a second. Run does not use the transaction meanwhile.
	OnSlowCall func()

	latest     *savepointTx           // the transaction of the latest call
	splitErr   error                  // why Split has closed the connection
	pending    [][]*delivery.Delivery // the calls that Run has yet to make
	failed     []*delivery.Delivery
	progressed bool            // at least one message that had to run has finished, or was found to need its own transaction
	called     bool            // a handler has been called in Tx
	hasEffects bool            // a call has succeeded, so Tx holds its changes and locks
	full       bool            // no further call may start
	mayDefer   bool            // a handler may have queued deferred constraints or triggers
	changed    isolation.Scope // how long the handlers' changes to the session last
	postgres   *Postgres
	conn       *pgxpool.Conn
	calls      *call.Calls
	backend    uint32        // the process ID of the Postgres backend, or zero if the transaction belongs to the caller of RunIn
	timeout    time.Duration // the session's statement_timeout, or zero
	shared     bool          // the transaction has several messages
	lockedRows bool          // taking the messages' turns has locked rows, so no other transaction can take these turns
	savepoints int           // the number of savepoints that have been set after the first
	fresh      bool          // nothing has happened since the last savepoint
}

// allowIdleSQL raises a short idle_in_transaction_session_timeout to one minute, because the transaction is idle while the
// worker decodes and sends a large payload.
const allowIdleSQL = `
SELECT pg_catalog.set_config(name, '1min', true) FROM (VALUES ('idle_in_transaction_session_timeout')) AS s (name)
WHERE pg_catalog.current_setting(name)::interval BETWEEN '1 ms' AND '1 min'`

// guardSQL makes Postgres end a transaction, and release its locks, if the worker is killed during a statement, or is frozen or
// disconnected between statements. It does not override settings that are already configured for the database.
// Not every platform can check a client's connection. If $2 is not empty, it is the ID of the transaction's job. That job is the cause of any jobs
// that the transaction enqueues, and jetbox.cancel does not cancel it. The last column is the statement_timeout in seconds.
const guardSQL = `
SELECT CASE pg_catalog.current_setting('idle_in_transaction_session_timeout') WHEN '0'
		THEN pg_catalog.set_config('idle_in_transaction_session_timeout', $1, true) END,
	CASE WHEN pg_catalog.current_setting('client_connection_check_interval') = '0' AND pg_catalog.version() LIKE '%linux%'
		THEN pg_catalog.set_config('client_connection_check_interval', '2000', true) END,
	CASE WHEN $2 <> '' THEN pg_catalog.set_config('jetbox.message', $2, true) END,
	pg_catalog.date_part('epoch', pg_catalog.current_setting('statement_timeout')::interval)`

// idleMargin is added to the longest handler timeout to get a transaction's idle timeout.
const idleMargin = 30 * time.Second

// Begin starts a transaction for ds, and loads their inbox state in the same round trip. If it acquires a connection before
// validUntil, it reuses the previously loaded state instead.
func (p *Postgres) Begin(ctx context.Context, inbox store.Store, calls *call.Calls, mode Mode, ds []*delivery.Delivery, validUntil time.Time) (*Transaction, error) {
	ctx, done := p.Interruptible(ctx)
	defer done()
	i := slices.IndexFunc(ds, (*delivery.Delivery).MayRunInTransaction)
	for {
		conn, err := pool.Acquire(ctx, p.Pool)
		if err != nil {
			return nil, fmt.Errorf("connect to Postgres: %w", err)
		}
		t := &Transaction{Mode: mode, postgres: p, conn: conn, calls: calls, shared: len(ds) > 1, fresh: true}
		if err := t.begin(ctx, inbox, ds, time.Now().Before(validUntil)); err != nil {
			conn.Release() // Release closes a connection that is still in a transaction
			return nil, err
		}
		if i < 0 {
			return t, nil
		}
		outdated, err := ds[i].Handler.Isolation.IsOutdated(ctx, t.Tx, t.backend)
		if err == nil && !outdated {
			return t, nil
		}
		t.conn.Release() // closes the connection while its transaction is open, which makes a pooler discard the session
		if err != nil {
			return nil, fmt.Errorf("check the age of the session: %w", err)
		}
	}
}

// begin sends BEGIN on t's connection, followed by the queries for the inbox state of ds unless the state has already been loaded.
func (t *Transaction) begin(ctx context.Context, inbox store.Store, ds []*delivery.Delivery, loaded bool) error {
	conn := t.conn
	teachUUID(conn.Conn())
	var b pgx.Batch
	b.BeginTx(database.BeginShared)
	rememberRole(&b, conn.Conn().PgConn())
	database.FindBackend(&b, conn.Conn().PgConn(), &t.backend)
	var cause string
	if len(ds) == 1 && (t.Mode == Alone || !ds[0].HasTurn()) { // such a message has no successors, so no other handler will run in this transaction
		cause = ds[0].Env.ID.String()
	}
	var seconds float64
	b.Queue(guardSQL, strconv.FormatInt(min(t.postgres.LongestCall.Milliseconds()+idleMargin.Milliseconds(), math.MaxInt32), 10), cause).
		QueryRow(func(row pgx.Row) error { return row.Scan(nil, nil, nil, &seconds) })
	if len(ds) == 1 && ds[0].Whole != nil {
		b.Queue(allowIdleSQL)
	}
	var lockedRows bool
	switch {
	case loaded:
	case store.IsPlain(ds):
		inbox.Load(&b, ds)
	default:
		b.Queue(database.OursSQL)
		inbox.Load(&b, ds)
		b.Queue(database.TheirsSQL)
		if len(ds) > 1 {
			b.Queue(`SELECT pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL`).QueryRow(func(row pgx.Row) error { return row.Scan(&lockedRows) })
		}
	}
	b.Queue(store.SavepointSQL)
	results := conn.SendBatch(ctx, &b)
	tx, err := results.Tx(), results.Close()
	if err != nil {
		return fmt.Errorf("begin a transaction: %w", err)
	}
	t.Tx, t.timeout, t.lockedRows = tx, time.Duration(seconds*float64(time.Second)), lockedRows
	return nil
}

// RunIn calls the handler of d if d has to run. The caller must have just set a savepoint in tx, and is responsible for
// committing or rolling back tx.
func RunIn(ctx context.Context, tx pgx.Tx, d *delivery.Delivery) error {
	t := &Transaction{Tx: tx, Mode: Alone, calls: &call.Calls{}, fresh: true}
	if d.RunsOutside() && !d.ExpireIfLate() {
		t.calls.RunOutside(ctx, context.Background(), d)
	}
	const setJobSQL = `SELECT pg_catalog.set_config('jetbox.message', $1, true)` // as in guardSQL
	if err := database.Exec(ctx, tx, "set the ID of the running job", setJobSQL, d.Env.ID.String()); err != nil {
		return err
	}
	if err := t.Run(ctx, t.Triage([]*delivery.Delivery{d}), nil); err != nil {
		return err
	}
	return database.Exec(ctx, tx, "clear the ID of the running job", setJobSQL, "")
}

// teachUUID configures conn to send a uuid.UUID, such as Message.ID, as 16 bytes. Otherwise pgx converts it to a string
// first, which costs about 5% of a worker's CPU time if its handler inserts one row.
func teachUUID(conn *pgx.Conn) {
	const done = "jetbox.uuid"
	if conn.PgConn().CustomData()[done] != nil {
		return
	}
	conn.PgConn().CustomData()[done] = true
	types := conn.TypeMap()
	types.TryWrapEncodePlanFuncs = slices.Insert(types.TryWrapEncodePlanFuncs, 0, pgtype.TryWrapEncodePlanFunc(pgxuuid.TryWrapUUIDEncodePlan))
}

// KeepLocks makes the next handler call set a new savepoint. Otherwise, a failure of that call would roll back to the
// previous savepoint, and release the row locks that the transaction has acquired since that savepoint.
func (t *Transaction) KeepLocks() { t.fresh = false }

// Triage returns the deliveries in ds whose handler has to run in t. It finishes the others, or adds them to t.Unstarted.
//
// A Go handler's message counts as running until it has been committed, so it shares t with no other message of its key.
func (t *Transaction) Triage(ds []*delivery.Delivery) (todo []*delivery.Delivery) {
	closed := map[string]bool{} // has an entry for each key in todo, which is true if no further message may join
	for _, d := range ds {
		d.Screen()
		isClosed, hasKey := closed[d.Env.Key]
		switch h := d.Handler; {
		case d.State != delivery.New, d.Finished:
			t.finish(d)
		case t.Mode == Shared && (d.MustRunAlone() || t.shared && h.NeedsOwnTransaction()):
			d.Isolate()
			t.Unstarted = append(t.Unstarted, d)
		case isClosed || hasKey && h.IsGoTx():
			closed[d.Env.Key], t.Unstarted = true, append(t.Unstarted, d)
		default:
			if d.Env.Key != "" {
				closed[d.Env.Key] = h.IsGoTx()
			}
			todo = append(todo, d)
		}
	}
	return todo
}

// HandBack offers the unstarted messages to the function take. The messages that take returns no longer belong to t.
func (t *Transaction) HandBack(take func([]*delivery.Delivery) []*delivery.Delivery) (taken []*delivery.Delivery) {
	t.leavePending()
	taken = take(delivery.Those(t.Unstarted, func(d *delivery.Delivery) bool { return !t.lockedRows || !d.HasTurn() }))
	t.Unstarted = delivery.Without(t.Unstarted, taken)
	return taken
}

// leavePending moves the messages of the pending calls to t.Unstarted. Prefetched successors simply stay in Postgres.
func (t *Transaction) leavePending() {
	t.Unstarted = append(t.Unstarted, delivery.Those(slices.Concat(t.pending...), func(d *delivery.Delivery) bool { return d.Head == nil })...)
	t.pending = nil
}

func (t *Transaction) finish(d *delivery.Delivery) {
	t.Finished = append(t.Finished, d)
	if d.State == delivery.New {
		t.progressed = true
		if d.Failure != nil {
			t.failed = append(t.failed, d)
		}
	}
}

// roleKey is the key in a connection's CustomData under which the connection's original role is stored, before any
// handler can change it.
const roleKey = "jetbox.role"

func rememberRole(b *pgx.Batch, conn *pgconn.PgConn) {
	if conn.CustomData()[roleKey] != nil {
		return
	}
	b.Queue(`SELECT current_setting('role')`).QueryRow(func(row pgx.Row) error {
		var role string
		if err := row.Scan(&role); err != nil {
			return err
		}
		conn.CustomData()[roleKey] = role
		return nil
	})
}

// reclaimSQL restores the worker's role and the settings of its statements, for the rest of the transaction.
var reclaimSQL = database.OursForGoodSQL + `, pg_catalog.set_config('role', $1, true)`

// Reclaim restores the worker's own role and settings after handlers have run. The argument "last" is the batch that
// will be passed to Commit, and must still be empty.
//
// pgx prepares all new statements of a batch before it runs the first one, and preparing them can fail under a role
// that a handler has set. The role is therefore restored in a separate round trip if a handler is known to change it.
// In mode Alone, the role is always restored in a separate round trip, because the worker falls back to that mode when
// preparing a statement has failed.
func (t *Transaction) Reclaim(ctx context.Context, last *pgx.Batch) error {
	if t.changed != isolation.None { // releasing the savepoint undoes a handler's SET TRANSACTION READ ONLY, which cannot be reset
		if err := database.Exec(ctx, t.Tx, "release the handler's savepoint", store.ReleaseSQL); err != nil {
			return err
		}
	}
	role := t.Tx.Conn().PgConn().CustomData()[roleKey]
	// Failures are recorded before the final batch is sent, and recording them needs the worker's role.
	if !t.called || t.Mode == Shared && t.changed == isolation.None && len(t.failed) == 0 {
		last.Queue(reclaimSQL, role)
		return nil
	}
	return database.Exec(ctx, t.Tx, "restore the worker's role", reclaimSQL, role)
}

// Commit calls record to add the statements that record the outcomes to the batch "last", and sends that batch and the COMMIT in one
// round trip. If Postgres stalls, Commit retries only the recording, because a full rollback would run the handlers again.
func (t *Transaction) Commit(ctx context.Context, last *pgx.Batch, record func(*pgx.Batch)) error {
	ctx, done := t.postgres.Interruptible(ctx)
	defer done()
	if t.called {
		last.Queue(store.BeforeRecordSQL)
	}
	for ; ; last = new(pgx.Batch) {
		record(last)
		if err := t.tryCommit(ctx, last); !t.called || !store.IsStalled(err) {
			return err
		}
		if err := database.Exec(ctx, t.Tx, "try again after a stall", store.UndoRecordSQL); err != nil {
			return fmt.Errorf("%w: %w", verdict.ErrRecord, err)
		}
	}
}

func (t *Transaction) tryCommit(ctx context.Context, last *pgx.Batch) error {
	conn, reusable := t.Tx.Conn(), t.changed != isolation.Session
	committed := queueCommit(last)
	if !reusable {
		isolation.QueueReset(last, t.postgres.Pool, conn, &reusable)
	}
	err := sendWithCommit(ctx, conn, last)
	if reusable && t.changed == isolation.Session {
		rollBack(ctx, conn)
	}
	if *committed && !reusable {
		_ = conn.Close(ctx) // the connection is unusable afterwards even if this fails
	}
	if err != nil {
		return fmt.Errorf("%w: %w", verdict.ErrRecord, store.Explain(err))
	}
	return nil
}

// Release returns the connection to the pool after a successful Commit.
func (t *Transaction) Release() { t.conn.Release() }

// Undo rolls back the transaction after err. ds are the messages that it had started. It returns err, wrapped in a verdict.Outage if Postgres itself has
// failed.
func (t *Transaction) Undo(ctx context.Context, ds []*delivery.Delivery, err error) error {
	if errors.Is(err, verdict.ErrAbandoned) { // the abandoned handler is still using the connection, so close its socket
		return errors.Join(err, t.conn.Hijack().PgConn().Conn().Close())
	}
	defer t.conn.Release()
	conn := t.Tx.Conn().PgConn()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	// If the rollback fails, Release closes the connection, which has the same effect.
	if t.changed == isolation.Session {
		if conn.Exec(ctx, `ROLLBACK; `+isolation.UnlockSQL).Close() != nil {
			_ = conn.Close(ctx) // ending the session releases its locks too
		}
	} else if !conn.IsClosed() && conn.TxStatus() != 'I' {
		_ = t.Tx.Rollback(ctx)
	}
	o := verdict.OutageOf(err, conn.IsClosed(), func() (writable bool) {
		err := t.conn.QueryRow(ctx, `SELECT current_setting('transaction_read_only') = 'off'`).Scan(&writable)
		return err == nil && writable
	})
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
