package transact

import (
	"math"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// Each transaction has a guard: two timeouts that make Postgres end it, and release its locks, if the worker is killed during a statement,
// or is frozen or disconnected between statements. They do not override settings that are already configured for the database.

// guard holds the session's user, role and settings, which the worker needs to set those timeouts and to undo a handler's changes. A reset
// restores all of them, so they are read only once on a direct connection.
type guard struct {
	readAt        time.Time
	user, role    string
	timeout       time.Duration // the statement_timeout, or zero
	idleTimeout   string        // the configured idle_in_transaction_session_timeout, or "0"
	checkInterval string        // the client_connection_check_interval for a transaction
	stricter      string        // see stricterSQL
	joinable      *joinable     // nil if BEGIN must not share a batch with a handler's statement
}

const guardKey = "jetbox.guard"

// readGuardSQL is like setGuardSQL, but first reads the fields of guard. Not every platform can check a client's connection.
const readGuardSQL = `
SELECT session_user, pg_catalog.current_setting('role'), pg_catalog.date_part('epoch', pg_catalog.current_setting('statement_timeout')::interval),
	pg_catalog.current_setting('idle_in_transaction_session_timeout'),
	CASE WHEN pg_catalog.current_setting('client_connection_check_interval') = '0' AND pg_catalog.version() LIKE '%linux%'
		THEN pg_catalog.set_config('client_connection_check_interval', '2000', true) ELSE pg_catalog.current_setting('client_connection_check_interval') END,
	` + stricterSQL + `,
	CASE pg_catalog.current_setting('idle_in_transaction_session_timeout') WHEN '0'
		THEN pg_catalog.set_config('idle_in_transaction_session_timeout', $2, true) END,
	pg_catalog.set_config('jetbox.message', $1, true)`

// setGuardSQL sets the timeouts. $1 is the ID of the transaction's job, or empty if it may have several. That job is the cause of any
// jobs that the transaction enqueues, and jetbox.cancel does not cancel it.
const setGuardSQL = `SELECT FROM pg_catalog.num_nulls(pg_catalog.set_config('jetbox.message', $1, true),
	pg_catalog.set_config('idle_in_transaction_session_timeout', $2, true), pg_catalog.set_config('client_connection_check_interval', $3, true))`

// idleMargin is added to the longest handler timeout to get a transaction's idle timeout.
const idleMargin = 30 * time.Second

// knownGuard returns the guard that an earlier transaction has read on conn, or nil.
func knownGuard(conn *pgx.Conn) *guard {
	g, _ := conn.PgConn().CustomData()[guardKey].(*guard)
	return g
}

// queueGuard queues the statement that follows BEGIN. If t.guard is nil, that statement also reads the guard from the session.
func (t *Transaction) queueGuard(b *pgx.Batch) {
	idle := strconv.FormatInt(min(t.postgres.LongestCall.Milliseconds()+idleMargin.Milliseconds(), math.MaxInt32), 10)
	if g := t.guard; g != nil {
		if g.idleTimeout != "0" {
			idle = g.idleTimeout
		}
		b.Queue(setGuardSQL, t.cause, idle, g.checkInterval)
		return
	}
	b.Queue(readGuardSQL, t.cause, idle).QueryRow(func(row pgx.Row) error {
		g, seconds := &guard{readAt: time.Now()}, 0.0
		if err := row.Scan(&g.user, &g.role, &seconds, &g.idleTimeout, &g.checkInterval, &g.stricter, nil, nil); err != nil {
			return err
		}
		t.guard, g.timeout = g, time.Duration(seconds*float64(time.Second))
		if database.IsDirect(t.conn.PgConn()) {
			if t.conn.Config().Tracer == nil { // the application's tracer would see a batch instead of the handler's query
				g.joinable = &joinable{}
			}
			t.conn.PgConn().CustomData()[guardKey] = g
		}
		return nil
	})
}
