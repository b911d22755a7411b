package inbox

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database"
)

var functionName = regexp.MustCompile(database.QualifiedName)

// ErrFunction reports a SQL function that is missing, of the wrong kind, or not to be called by the worker's role.
var ErrFunction = errors.New("SQL function")

// SQLFunction calls function(m jetbox.message) in the database for each message whose subject matches, each in a
// transaction of its own: see [Handler.InBatches]. Its effects happen exactly once; what it returns is the result. The worker does not start unless it
// may call it. An error with the SQLSTATE JB003 is permanent, and any other error is retried.
func SQLFunction(subject, function string) Handler {
	return SQLFunctionAs("", subject, function)
}

// SQLFunctionAs is SQLFunction with the rights of role. The worker's own statements keep the worker's rights. The
// worker's login must be a member of role.
//
// The role protects against mistakes, not against hostile code: Postgres lets a function RESET ROLE. If the function
// ends in another role, the message fails. If it returns to its role before it ends, the worker does not notice. For
// code that you do not trust, make the function SECURITY DEFINER: Postgres then refuses to change the role.
func SQLFunctionAs(role, subject, function string) Handler {
	return Handler{spec: delivery.Handler{
		Subject: subject,
		LookUp: func(ctx context.Context, db database.DB) (delivery.CallFunc, error) {
			c, err := newSQLCall(ctx, db, role, function)
			return c.run, err
		},
	}}
}

// functionSQL finds a function as a call would, or else one with capitals in its name, which $2 quotes. The name that it
// returns includes the schema if $1 does, because the search path can change while the worker is running.
const functionSQL = `
SELECT CASE
	WHEN p.oid IS NULL THEN '(jetbox.message) does not exist'
	WHEN p.proretset OR p.prokind <> 'f' THEN ' does not return a single value'
	WHEN NOT has_function_privilege(p.oid, 'EXECUTE') THEN
		format(': role %2$s is not allowed to call it: GRANT EXECUTE ON FUNCTION %1$s(jetbox.message) TO %2$s', $1::text, current_user)
	ELSE '' END, concat(CASE WHEN cardinality(parse_ident($1)) > 1 THEN p.pronamespace::regnamespace || '.' END, quote_ident(p.proname)),
	coalesce(p.prorettype = 'void'::regtype, false), coalesce(p.oid, 0)
FROM (SELECT coalesce(to_regprocedure($1 || '(jetbox.message)'), to_regprocedure($2 || '(jetbox.message)')) AS oid) f LEFT JOIN pg_proc p ON p.oid = f.oid`

// sourceSQL needs a timeout, because reading a BEGIN ATOMIC body locks its tables, which a migration may have locked already.
const sourceSQL = `SELECT coalesce(pg_get_functiondef($1), '') FROM set_config('lock_timeout', '200ms', true)`

// sqlCall has the statements that call a function for one message and for a batch, and the role that they run as, if not the worker's.
type sqlCall struct {
	one, many, role, worker string
	needsJSON               bool // the function reads payload alone, and has no answer to NULL
}

// newSQLCall leaves no trace in db, which may be the transaction of a test.
func newSQLCall(ctx context.Context, db database.DB, role, function string) (c sqlCall, err error) {
	if !functionName.MatchString(function) {
		return c, fmt.Errorf("%w %q: the name must have the form name or schema.name, with double quotes around any part that contains special characters", ErrFunction, function)
	}
	tx, err := db.Begin(ctx)
	if err != nil {
		return c, err
	}
	defer func() { err = errors.Join(err, tx.Rollback(ctx)) }()
	if c.role = role; role != "" {
		err = tx.QueryRow(ctx, setRoleSQL, role, true).Scan(&c.worker, nil)
		if e, ok := errors.AsType[*pgconn.PgError](err); ok && (e.Code == "42501" || e.Code == "22023") { // not a member, no such role
			return c, fmt.Errorf("%w %s, role %s: %s: GRANT this role TO the user that the worker connects as", ErrFunction, function, role, e.Message)
		}
	}
	if err == nil {
		err = c.find(ctx, tx, function)
	}
	return c, err
}

var (
	readsPayload  = regexp.MustCompile(`(?i)\bpayload\b`)
	answersToNULL = regexp.MustCompile(`(?i)\bpayload_bytes\b|\bpayload\s+IS\b|\bcoalesce\b`)
)

func (c *sqlCall) find(ctx context.Context, tx pgx.Tx, function string) error {
	var problem, name, text string
	var oid uint32
	var void bool
	quoted := function
	if !strings.Contains(function, `"`) {
		quoted = `"` + strings.ReplaceAll(function, ".", `"."`) + `"`
	}
	err := tx.QueryRow(ctx, functionSQL, function, quoted).Scan(&problem, &name, &void, &oid)
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == "42501" {
		return fmt.Errorf("%w %s: %s: GRANT USAGE ON that schema", ErrFunction, function, e.Message)
	}
	switch {
	case err != nil:
		return fmt.Errorf("look up function %s: %w", function, err)
	case problem != "":
		return fmt.Errorf("%w %s%s", ErrFunction, function, problem)
	}
	// If the source is locked, assume that the function accepts any payload.
	if err := tx.QueryRow(ctx, sourceSQL, oid).Scan(&text); err != nil && !database.IsLockTimeout(err) {
		return fmt.Errorf("read function %s: %w", function, err)
	}
	c.needsJSON = readsPayload.MatchString(text) && !answersToNULL.MatchString(text)
	// Postgres rejects a set-returning function in COALESCE, so each message has one result even if the function is replaced.
	// The result is sent as bytes, because the function may change client_encoding.
	result := "pg_catalog.convert_to(to_json(coalesce(%s))::text, 'UTF8')"
	if void {
		result = "CASE WHEN coalesce(%s) IS NULL THEN NULL::bytea END"
	}
	result = fmt.Sprintf(result, name+"("+messageSQL+")")
	c.one, c.many = "SELECT 1, "+result+oneSQL, "SELECT n, "+result+setSQL
	return nil
}

const messageSQL = `ROW(id, subject, nullif(key, ''), headers::json, payload::json, bytes,
	nullif(content_type, ''), attempt)::jetbox.message`

const oneSQL = `
FROM (VALUES ($1::uuid, $2::text, $3::text, $4::text, $5::text, $6::bytea, $7::text, $8::int)) AS m (id, subject, key, headers, payload, bytes, content_type, attempt)`

// setSQL keeps the messages in order (OFFSET 0), so if a call fails, the results of earlier calls arrive before the error. It stops
// starting calls after half a second, so that a function that suddenly becomes slow does not hold its locks for a whole batch.
// During each call, and only then, the setting jetbox.message tells Postgres which job is running.
const setSQL = `
FROM (
	SELECT *, set_config('jetbox.message', id::text, true)
	FROM unnest($1::uuid[], $2::text[], $3::text[], $4::text[], $5::text[], $6::bytea[], $7::text[], $8::int[])
		WITH ORDINALITY AS m (id, subject, key, headers, payload, bytes, content_type, attempt, n)
	ORDER BY n OFFSET 0
) m WHERE n = 1 OR pg_catalog.clock_timestamp() < (SELECT pg_catalog.statement_timestamp() + interval '500 ms')
UNION ALL SELECT NULL, NULL WHERE set_config('jetbox.message', '', true) IS NULL`

// permanentCode is the SQLSTATE that a function raises for a failure that retrying cannot fix.
const permanentCode = "JB003"

var errNoJSON = errors.New("the job has a binary payload in payload_bytes, but the function reads only the payload field, which is NULL: send JSON in payload, or read m.payload_bytes in the function")

var errSkipped = errors.New("the batch skipped a job, because the database's clock was set back")

// run calls the function for ds in one statement, and returns the results of the calls that have started. It also
// switches to the handler's role and back. After an error, there is no need to restore the worker's role, because rolling
// back the call also undoes the role change.
func (c sqlCall) run(ctx context.Context, tx pgx.Tx, ds []*delivery.Delivery) (results []*string, err error) {
	args, payloads := delivery.Args(ds)
	if i := slices.Index(payloads, nil); i >= 0 && c.needsJSON {
		return nil, verdict.BlameOne(i, Permanent(errNoJSON))
	}
	var b pgx.Batch
	separateOptions(&b, ds, args)
	if c.role != "" {
		b.Queue(setRoleSQL, c.role, true)
	}
	sql := c.many
	if !ds[0].TakesBatches() { // scalars are faster than one-element arrays, for both pgx and Postgres
		sql = c.one
		for i, column := range args {
			args[i] = reflect.ValueOf(column).Index(0).Interface()
		}
	}
	b.Queue(sql, args...).Query(func(rows pgx.Rows) error {
		var result []byte
		var n int
		_, err := pgx.ForEachRow(rows, []any{&n, &result}, func() error {
			if results = append(results, nil); result != nil {
				results[len(results)-1] = new(string(result))
			}
			return nil
		})
		if n != len(results) {
			return errSkipped
		}
		if database.Code(err) == permanentCode {
			err = Permanent(err)
		}
		if err != nil && len(results) < len(ds) {
			err = verdict.BlameOne(len(results), err)
		}
		return err
	})
	if c.role != "" {
		// Restore the role for the session, in case the function has set it for the session. This is the value that the
		// session had before, so nothing is left behind on a pooler's connection.
		b.Queue(setRoleSQL, c.worker, false).QueryRow(func(row pgx.Row) error {
			var after string
			err := row.Scan(&after, nil)
			if err == nil && after != c.role {
				err = Permanent(fmt.Errorf("the function changed its role from %s to %s", c.role, after))
			}
			return err
		})
	}
	if err := tx.SendBatch(ctx, &b).Close(); err != nil {
		// The function may have been replaced by a set-returning function since the worker started.
		if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == "0A000" && e.Where == "" && e.Routine == "transformCoalesceExpr" {
			err = fmt.Errorf("the function returns a set of rows, but a handler must return a single value: %w", err)
		}
		return nil, err
	}
	for i, r := range results {
		result, declined := readDeclined(r)
		results[i] = result
		ds[i].SetDeclined(declined)
	}
	return results, nil
}

// setRoleSQL sets the role, for the session or the transaction, and returns the old one.
const setRoleSQL = `SELECT current_setting('role'), set_config('role', $1, $2)`
