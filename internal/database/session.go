package database

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// A database, a role or a URL can say how a session behaves, and means the application then. This file is the one
// place that says what our own statements need instead:
//
//   - OwnSessions and LastingSessions are for connections on which nothing else runs: of the relay, the API, the commands
//     and migrations. They change a session only after they have checked that no other client shares it.
//   - Transact is for a transaction of ours on any connection: of a pool that a Go program gave us, or through PgBouncer.
//   - OursSQL and TheirsSQL are for the worker's transactions, in which handlers of the application run.
//
// Nothing here makes a database writable that is read-only: somebody may be moving it, or its disk is full.

// needs are what every statement of ours needs.
var needs = map[string]string{
	"row_security":      "off", // hidden rows are an error: a relay that does not see a message would lose it
	"statement_timeout": "0",
	"lock_timeout":      "0",
}

var sessionNeeds = map[string]string{
	"default_transaction_isolation":       "read committed",
	"default_transaction_deferrable":      "off",
	"idle_session_timeout":                "0",
	"idle_in_transaction_session_timeout": "1min", // for a machine that is gone
	"transaction_timeout":                 "0",
	"standard_conforming_strings":         "on",
	"jit":                                 "off", // with enable_seqscan off, even small queries would be compiled
	"datestyle":                           "ISO, MDY",
	"intervalstyle":                       "postgres",
	"bytea_output":                        "hex",
}

// OwnSessions gives each new direct session of cfg the settings that our statements need. Sessions behind a connection
// pooler are left as they are.
func OwnSessions(cfg *pgx.ConnConfig) {
	onConnect(cfg, func(ctx context.Context, conn *pgconn.PgConn) error { return setIfDirect(ctx, conn, nil) })
}

// LastingSessions is like OwnSessions, but for connections that hold locks or listen, and it adds the settings in more.
// It also accepts a pooler in session mode. Connecting through any other pooler fails with ErrPooler.
func LastingSessions(cfg *pgx.ConnConfig, more map[string]string) {
	onConnect(cfg, func(ctx context.Context, conn *pgconn.PgConn) error {
		if err := setIfDirect(ctx, conn, more); err != nil || conn.CustomData()[directKey] != nil {
			return err
		}
		if err := requireSession(ctx, conn, cfg); err != nil {
			return err
		}
		return conn.Exec(ctx, sessionSQL(more)).Close()
	})
}

// directKey is present in the CustomData of a connection that is known to have no pooler.
const directKey = "jetbox.direct"

// setIfDirect applies the settings only if the server process is the one that was announced when conn was opened.
func setIfDirect(ctx context.Context, conn *pgconn.PgConn, more map[string]string) error {
	results, err := conn.Exec(ctx, sessionSQL(more)+fmt.Sprintf(" AND pg_backend_pid() = %d", conn.PID())).ReadAll()
	if err == nil && len(results[0].Rows) > 0 {
		conn.CustomData()[directKey] = true
	}
	return err
}

// setUpKey is the key in the CustomData of a connection for the function that has set up its session.
const setUpKey = "jetbox.session"

// onConnect calls setUp first in each new session of cfg. If onConnect is called twice for cfg, only the later setUp runs.
func onConnect(cfg *pgx.ConnConfig, setUp pgconn.AfterConnectFunc) {
	before := cfg.AfterConnect
	cfg.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		if conn.CustomData()[setUpKey] == nil {
			conn.CustomData()[setUpKey] = setUp
			if err := setUp(ctx, conn); err != nil {
				return fmt.Errorf("set up the session: %w", err)
			}
		}
		if before != nil {
			return before(ctx, conn)
		}
		return nil
	}
}

// repeatSetUp reapplies the settings of OwnSessions or LastingSessions, which an application's hook may have overwritten. It does nothing
// on other connections.
func repeatSetUp(ctx context.Context, conn *pgconn.PgConn) error {
	if setUp, ok := conn.CustomData()[setUpKey].(pgconn.AfterConnectFunc); ok {
		return setUp(ctx, conn)
	}
	return nil
}

// sessionSQL leaves out the settings that this version of Postgres, or its platform, does not support.
func sessionSQL(more map[string]string) string {
	settings := maps.Clone(needs)
	maps.Copy(settings, sessionNeeds)
	maps.Copy(settings, more)
	return fmt.Sprintf(`SELECT set_config(name, value, false) FROM (VALUES %s) AS s (name, value)
WHERE current_setting(name, true) IS NOT NULL AND (name <> 'client_connection_check_interval' OR version() ~ 'linux')`, values(settings))
}

func values(settings map[string]string) string { return joined(settings, "('%s', '%s')") }

// joined formats the name and value of each setting, and separates the results with commas.
func joined(settings map[string]string, format string) string {
	var list []string
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		list = append(list, fmt.Sprintf(format, name, settings[name]))
	}
	return strings.Join(list, ", ")
}

// ErrUnknownOutcome reports that Postgres did not reply to a COMMIT.
var ErrUnknownOutcome = errors.New("the reply to COMMIT was lost, so the change may or may not have been made")

// Transact runs do in a transaction, or a savepoint of one, with the settings that our statements need.
func Transact(ctx context.Context, db DB, do func(pgx.Tx) error) error {
	pool, ok := db.(interface {
		BeginTx(context.Context, pgx.TxOptions) (pgx.Tx, error)
	})
	if !ok {
		return pgx.BeginFunc(ctx, db, do)
	}
	committing := false
	err := pgx.BeginTxFunc(ctx, pool, pgx.TxOptions{BeginQuery: beginSQL}, func(tx pgx.Tx) error {
		err := do(tx)
		committing = err == nil
		return err
	})
	if err != nil && committing && Code(err) == "" && !errors.Is(err, pgx.ErrTxCommitRollback) {
		return fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
	}
	return err
}

// ExecTx is like Exec, but runs the statement with Transact.
func ExecTx(ctx context.Context, db DB, step, sql string, args ...any) error {
	return Transact(ctx, db, func(tx pgx.Tx) error { return Exec(ctx, tx, step, sql, args...) })
}

// ValueTx is like Value, but runs the query with Transact.
func ValueTx[T any](ctx context.Context, db DB, step, sql string, args ...any) (v T, err error) {
	if err := Transact(ctx, db, func(tx pgx.Tx) error { return tx.QueryRow(ctx, sql, args...).Scan(&v) }); err != nil {
		return v, fmt.Errorf("%s: %w", step, err)
	}
	return v, nil
}

// beginSQL is one round trip: pgx sends statements without arguments together. It also overrides the application's timeouts for
// transactions if they are shorter than five seconds.
var beginSQL = `BEGIN ISOLATION LEVEL READ COMMITTED; ` + OursSQL + `;
SELECT set_config(name, value, true) FROM (VALUES ('transaction_timeout', '0'), ('idle_in_transaction_session_timeout', '5s')) AS s (name, value)
WHERE current_setting(name, true)::interval BETWEEN '1 ms' AND '4999 ms'`

var (
	// OursSQL gives the transaction the settings of our statements, and keeps those that it had.
	OursSQL = fmt.Sprintf(`SELECT set_config('jetbox.' || name, current_setting(name), true), set_config(name, value, true)
FROM (VALUES %s) AS s (name, value)`, values(needs))
	// OursForGoodSQL is like OursSQL, but does not save the previous settings, because no more handlers will run in the transaction.
	// Callers may extend its select list.
	OursForGoodSQL = `SELECT ` + joined(needs, "pg_catalog.set_config('%s', '%s', true)")
	// TheirsSQL gives back what OursSQL has kept.
	TheirsSQL = fmt.Sprintf(`SELECT set_config(name, current_setting('jetbox.' || name), true) FROM (VALUES %s) AS s (name, value)`, values(needs))
)
