package pool

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/multitracer"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
)

// A Session is the Postgres session of a connection on which handlers run. After each handler, it returns to the state that it
// had when the connection was opened. Postgres cannot list custom settings, so the only way to undo them is to reset all settings:
//
//   - On a direct connection, the reset is followed by the statements of the AfterConnect hooks.
//   - A pooler in session mode has applied settings of its own, which are restored too.
//   - Behind a pooler in transaction mode, the connection is closed inside a transaction after the reset.
//
// A pooler's other clients must not see a handler's changes to a session, and must not lose the custom settings of PgBouncer's
// connect_query. So a reset is always committed, and a connection is closed only inside a later transaction. PgBouncer then ends
// the session. PgDog and PgCat roll back and reuse it.
//
// A connection that is closed during a job needs no reset, because the rollback undoes the handler's changes. The exceptions are
// advisory locks, prepared statements and the state of sequences, which PgDog and PgCat may pass on.
type Session struct {
	setUp    []statement // repeated after each reset
	examined bool
	pooled   bool
	shared   bool // the pooler is in transaction mode

	lent [2]string // statements that restore the session's settings and role from the start of the transaction, if shared is true
}

const sessionKey = "jetbox.handlers"

// IsOwn reports whether db was opened by this package. Only the sessions of such a pool may be reset.
func IsOwn(db *pgxpool.Pool) bool {
	tracers, ok := db.Config().ConnConfig.Tracer.(*multitracer.Tracer)
	return ok && slices.ContainsFunc(tracers.PoolAcquireTracers, func(t pgxpool.AcquireTracer) bool {
		_, ours := t.(*growth)
		return ours
	})
}

// pooledStateSQL returns statements that restore a session's settings, except for custom ones, and its role.
const pooledStateSQL = `
SELECT 'SELECT ' || coalesce(string_agg(format('pg_catalog.set_config(%L, %L, false)', name, setting), ', '), ''),
	format('SELECT pg_catalog.set_config(%L, %L, false)', 'role', pg_catalog.current_setting('role'))
FROM pg_catalog.pg_settings WHERE source = 'session' AND name NOT IN ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable')`

// deallocateSQL removes what PREPARE has created, so that a hook's PREPARE can be repeated. DEALLOCATE ALL would also remove pgx's statements.
const (
	preparedSQL   = `SELECT name FROM pg_catalog.pg_prepared_statements WHERE from_sql`
	deallocateSQL = `DO $$ DECLARE n text; BEGIN FOR n IN ` + preparedSQL + ` LOOP EXECUTE format('DEALLOCATE %I', n); END LOOP; END $$`
)

// SessionOf returns the session of conn, which must belong to a pool of this package, and must not be in a transaction.
func SessionOf(ctx context.Context, conn *pgx.Conn) (s *Session, err error) {
	s = conn.PgConn().CustomData()[sessionKey].(*Session)
	if s.examined {
		return s, nil
	}
	if s.shared, err = database.SharesSession(ctx, conn); err != nil {
		return nil, err
	}
	if s.pooled = !database.IsDirect(conn.PgConn()); s.pooled && !s.shared {
		var settings, role statement
		if err := conn.QueryRow(ctx, pooledStateSQL).Scan(&settings.sql, &role.sql); err != nil {
			return nil, fmt.Errorf("read the settings of the pooler's session: %w", err)
		}
		s.setUp = slices.Concat([]statement{settings}, s.setUp, []statement{role})
	}
	if len(s.setUp) > 0 && !s.shared {
		var prepares bool
		if err := conn.QueryRow(ctx, `SELECT EXISTS (`+preparedSQL+`)`).Scan(&prepares); err != nil {
			return nil, fmt.Errorf("read the session's prepared statements: %w", err)
		} else if prepares {
			s.setUp = slices.Insert(s.setUp, 0, statement{sql: deallocateSQL})
		}
	}
	s.examined = true
	return s, nil
}

// Begin queues a query that saves the session's settings, if the pooler is in transaction mode. A pooler that reuses the session
// expects to find the settings that it has applied. Call Begin after queuing BEGIN, and before any statement that changes a setting.
func (s *Session) Begin(b *pgx.Batch) {
	if s.shared {
		b.Queue(pooledStateSQL).QueryRow(func(row pgx.Row) error { return row.Scan(&s.lent[0], &s.lent[1]) })
	}
}

// resetSQL is DISCARD ALL, except that it keeps the prepared statements and their plans. set_config with NULL is the same as RESET.
var resetSQL = []string{
	`RESET ALL`, `CLOSE ALL`, `UNLISTEN *`, `DISCARD TEMP`, `DISCARD SEQUENCES`,
	`SELECT pg_catalog.pg_advisory_unlock_all(), pg_catalog.set_config('session_authorization', NULL, false), pg_catalog.set_config('role', NULL, false)`,
}

// ResetSQL returns the statements that must follow a handler's COMMIT or ROLLBACK in the same round trip, because a pooler may
// pass the session on as soon as that round trip has ended. Call Restore after they have succeeded, and otherwise close the connection.
func (s *Session) ResetSQL() []string {
	switch {
	case s.shared: // the last BEGIN keeps the pooler from passing the session on
		return slices.Concat([]string{`BEGIN`}, resetSQL, s.lent[:], []string{`COMMIT`, `BEGIN`})
	case s.pooled: // if the reset fails, its transaction stays open
		return slices.Concat([]string{`BEGIN`}, resetSQL, []string{`COMMIT`})
	}
	return resetSQL
}

// Restore completes a reset. It closes conn if the connection cannot be used for another handler.
func (s *Session) Restore(ctx context.Context, conn *pgx.Conn) {
	if s.shared || repeat(ctx, conn.PgConn(), s.setUp) != nil {
		endPooledSession(conn)
		_ = conn.Close(ctx) // the pool opens another connection, and reports any lasting error
	}
}

// endPooledSession is called before conn is closed. Behind a pooler in session mode, it begins a transaction, so that PgBouncer
// ends the session instead of passing it on. In transaction mode, ResetSQL has already done that.
func endPooledSession(conn *pgx.Conn) {
	s, _ := conn.PgConn().CustomData()[sessionKey].(*Session)
	if s != nil && s.pooled && !s.shared && !conn.IsClosed() {
		ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
		defer cancel()
		_ = conn.PgConn().Exec(ctx, `BEGIN`).Close() // the connection is about to be closed anyway
	}
}
