// Package database has what our statements need again and again.
package database

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// DB is a connection, a pool or a transaction, or in a test a model of one.
type DB interface {
	Begin(ctx context.Context) (pgx.Tx, error)
	Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error)
	Querier
	QueryRow(ctx context.Context, sql string, args ...any) pgx.Row
}

// Querier is a part of DB.
type Querier interface {
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
}

// Autocommitter is what jetbox.SQL returns. It refuses to run statements outside a transaction, except through Autocommit.
type Autocommitter interface{ Autocommit() DB }

// Autocommit returns db for a statement whose effect must be there when it returns.
func Autocommit(db DB) DB {
	if a, ok := db.(Autocommitter); ok {
		return a.Autocommit()
	}
	return db
}

// Exec runs a statement that returns nothing. Its error begins with step.
func Exec(ctx context.Context, db DB, step, sql string, args ...any) error {
	if _, err := db.Exec(ctx, sql, args...); err != nil {
		return fmt.Errorf("%s: %w", step, err)
	}
	return nil
}

// Value returns the single value that a query selects. Its error begins with step.
func Value[T any](ctx context.Context, db DB, step, sql string, args ...any) (v T, err error) {
	if err := db.QueryRow(ctx, sql, args...).Scan(&v); err != nil {
		return v, fmt.Errorf("%s: %w", step, err)
	}
	return v, nil
}

// Collect returns the rows of a query. T has a field for each column. Its error begins with step.
func Collect[T any](ctx context.Context, db Querier, step, sql string, args ...any) ([]T, error) {
	rows, _ := db.Query(ctx, sql, args...) // its error comes from the rows again
	list, err := pgx.CollectRows(rows, pgx.RowToStructByName[T])
	if err != nil {
		return nil, fmt.Errorf("%s: %w", step, err)
	}
	return list, nil
}

// Nullable returns nil for a zero value, which a statement sends as NULL.
func Nullable[T comparable](v T) *T {
	var zero T
	if v == zero {
		return nil
	}
	return &v
}

// ByIndexSQL is for the planner: without statistics of the outbox's partitions, it would compile for a second.
const ByIndexSQL = `SET LOCAL enable_seqscan = off; SET LOCAL jit = off`

// ReadByIndex is a transaction that only reads, and uses the indexes.
func ReadByIndex(ctx context.Context, db DB, read func(pgx.Tx) error) error {
	return Transact(ctx, db, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "SET TRANSACTION READ ONLY; "+ByIndexSQL); err != nil {
			return err
		}
		return read(tx)
	})
}

// ReadSnapshot has all statements of read see the same moment, and use the indexes.
func ReadSnapshot(ctx context.Context, db *pgx.Conn, read func(pgx.Tx) error) error {
	return pgx.BeginTxFunc(ctx, db, pgx.TxOptions{AccessMode: pgx.ReadOnly, IsoLevel: pgx.RepeatableRead}, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, ByIndexSQL); err != nil {
			return err
		}
		return read(tx)
	})
}

const clockSQL = `SELECT clock_timestamp()`

// Clock is the database's time, by which rows are written.
func Clock(ctx context.Context, db DB) (now time.Time, err error) {
	return Value[time.Time](ctx, db, "database: read the clock", clockSQL)
}

// Ping checks that the server answers. Unlike conn.Ping, it runs no statement and starts no transaction.
func Ping(ctx context.Context, conn *pgx.Conn) error {
	p := conn.PgConn().StartPipeline(ctx)
	return errors.Join(p.Sync(), p.Close())
}

// Code returns the SQLSTATE of a Postgres error, or "" for any other error. For a pooler's error, it returns the code that Postgres
// uses in the same situation.
func Code(err error) string {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return ""
	}
	for _, p := range poolerErrors {
		if isFromPooler(e) && p.message.MatchString(e.Message) {
			return p.code
		}
	}
	return e.Code
}

// IsRefused reports whether jetbox's schema has refused a rule, a schedule or a change of listeners, because it conflicts with what other
// processes have declared.
func IsRefused(err error) bool { return strings.HasPrefix(Code(err), "JB03") }

// IsForbidden reports that the login lacks a privilege.
func IsForbidden(err error) bool { return Code(err) == "42501" && !IsRowSecurity(err) }

var rowSecurity = []string{"check_enable_rls", "ExecWithCheckOptions"}

// IsRowSecurity reports that row level security is on for a table. The login may have every privilege.
func IsRowSecurity(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && slices.Contains(rowSecurity, e.Routine)
}

// IsLockTimeout reports that a statement gave up waiting for another session's lock.
func IsLockTimeout(err error) bool { return Code(err) == "55P03" }

// IsOutOfConnections reports whether Postgres has refused a connection because of a connection limit.
func IsOutOfConnections(err error) bool { return Code(err) == "53300" }

// BrokenRule is the constraint by which Postgres refused a row, and empty for any other error.
func BrokenRule(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == "23514" {
		return e.ConstraintName
	}
	return ""
}

// AwaitNotification waits for a notification for at most d, and reports whether one came.
func AwaitNotification(ctx context.Context, conn *pgx.Conn, d time.Duration) (bool, error) {
	wait, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	_, err := conn.WaitForNotification(wait)
	switch {
	case err == nil:
		return true, nil
	case ctx.Err() != nil:
		return false, ctx.Err()
	case wait.Err() != nil:
		return false, nil
	}
	return false, fmt.Errorf("wait for notification: %w", err)
}

// advice is what to do about an error whose own words do not say it. Postgres says these in the language of the server,
// but the name of the function that found the mistake is the same everywhere.
type advice struct {
	code     string
	routines []string // empty: any
	fix      string
}

var advices = []advice{
	{"42501", rowSecurity, "row level security is on for a jetbox table and would hide rows from this role: run ALTER TABLE " +
		"jetbox.NAME DISABLE ROW LEVEL SECURITY for each table that jetbox doctor lists, or ALTER ROLE NAME BYPASSRLS"},
	{"55000", []string{"CheckCmdReplicaIdentity"}, "a publication includes a jetbox table that has no replica identity: run ALTER " +
		"TABLE jetbox.NAME REPLICA IDENTITY FULL, or remove the schema jetbox from the publication"},
	{"25006", nil, "the server is a standby, or default_transaction_read_only is on"},
	{"53300", nil, "jetbox up needs 3 connections, or 7 as the leader, and opens more while it is busy: " +
		"raise max_connections or the CONNECTION LIMIT, run fewer processes, or lower worker.concurrency"},
	{"26000", nil, throughPooler},
	{"42P05", nil, throughPooler},
}

// QualifiedName is a regular expression, valid in Go and in Postgres, for a name with an optional schema. Each part may be quoted.
const QualifiedName = `^(` + identifier + `[.])?` + identifier + `$`

const identifier = `([A-Za-z_][A-Za-z0-9_$]*|"[^"]+")`

const throughPooler = "prepared statements are being lost: do not run DEALLOCATE in a handler, and if you use a connection pooler, " +
	"connect directly to Postgres or add default_query_exec_mode=cache_describe to the pool's URL"

type explained struct {
	error
	fix string
}

func (e *explained) Error() string { return e.error.Error() + ": " + e.fix }
func (e *explained) Unwrap() error { return e.error }

// Explain adds to err what a person can do about it, if we know more than Postgres says.
func Explain(err error) error {
	if _, connecting := errors.AsType[*pgconn.ConnectError](err); connecting {
		err = realCause{err}
	}
	e, ok := errors.AsType[*pgconn.PgError](err)
	if _, done := errors.AsType[*explained](err); !ok || done {
		return err
	}
	if isFromPooler(e) && strings.Contains(e.Message, "statement pooling") {
		return &explained{err, "jetbox needs transactions: use a URL that points directly to Postgres, or to a pooler in session or transaction mode"}
	}
	if isFromPooler(e) && IsOutOfConnections(e) {
		return &explained{err, "the connection pooler is full or cannot reach Postgres: raise its limits, or lower worker.concurrency"}
	}
	for _, a := range advices {
		if e.Code == a.code && (len(a.routines) == 0 || slices.Contains(a.routines, e.Routine)) {
			return &explained{err, a.fix}
		}
	}
	return err
}

// droppedObject matches the internal errors of a statement whose function, type or table has been replaced by a migration.
var droppedObject = regexp.MustCompile(`^(cache lookup failed for|could not open relation with OID) `)

// IsStale reports that a session's prepared statement is gone or does not fit the schema. A new session has none.
func IsStale(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && (e.Code == "26000" || e.Code == "42P05" || e.Code == "08P01" && !isFromPooler(e) || e.Code == "0A000" && e.Routine == "RevalidateCachedQuery" ||
		e.Code == "XX000" && droppedObject.MatchString(e.Message) || HasOutdatedType(e))
}

// HasOutdatedType reports whether e occurred because a session has cached the old type of a row's field.
func HasOutdatedType(e *pgconn.PgError) bool {
	return e.Code == "42804" && (strings.HasPrefix(e.Routine, "plpgsql_param_eval") || e.Routine == "CheckVarSlotCompatibility" || e.Routine == "ExecEvalFieldSelect")
}
