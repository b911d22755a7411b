// Package store contains the SQL statements of one consumer's inbox: processed messages, failed attempts, dead letters,
// turns and next steps. Callers decide when to run them. The functions that they call are in migrations/functions:
// inbox.sql, answers.sql, steps.sql and payloads.sql.
package store

import (
	"bytes"
	"errors"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/uuidv7"
)

// Store is the inbox of one consumer. Methods that take a pgx.Batch only queue their statements in it.
type Store struct {
	Consumer string
	Worker   *Worker // nil if the Store is used outside a worker; messages then never wait for a pause to end, or for a handler
}

// Worker is the part of a worker's configuration that decides whether a message has to wait.
type Worker struct {
	Stream           string
	UnhandledTimeout time.Duration
	Log              *slog.Logger
}

// recordSQL marks messages as processed, in the transaction of their effects. IDs are inserted in order to avoid
// deadlocks. There is deliberately no ON CONFLICT DO NOTHING: if another worker commits the same message first, this
// INSERT must fail, so that the effects are rolled back.
//
// The statement runs even if there are no messages to record, because it fires the trigger commit_durably, which makes
// the COMMIT durable. The condition is always true. It makes Postgres call exclude_answers once, before it inserts any row.
//
// The CASE is jetbox.inbox_day. Record sorts the IDs and computes their days, because Postgres would have to set up both for every execution.
//
// The statement has the effect of LimitLockWaitsSQL while it inserts, which saves two statements in every transaction.
const recordSQL = `
WITH limited AS MATERIALIZED (SELECT current_setting('lock_timeout') AS before, set_config('lock_timeout', '250ms', true)), recorded AS (
INSERT INTO jetbox.inbox (message_id, consumer, day, subject, result, ended_as)
SELECT id, $1, CASE WHEN day BETWEEN current_date - 1 AND current_date + 1 OR day = '-infinity' THEN day ELSE jetbox.look_up_day(id) END, subject, result::json, ended_as
FROM (SELECT unnest($2::uuid[]), unnest($3::text[]), unnest($4::text[]), unnest($5::text[]), unnest($8::date[])) AS k (id, subject, result, ended_as, day)
WHERE (SELECT CASE WHEN $6::uuid[] <> '{}' THEN num_nulls(jetbox.exclude_answers($1, $6, $7)) >= 0 ELSE true END FROM limited)
RETURNING 1)
SELECT set_config('lock_timeout', (SELECT before FROM limited), true) FROM (SELECT count(*) FROM recorded) AS after_the_insert`

// idDay is like jetbox.id_day.
func idDay(d *delivery.Delivery) pgtype.Date {
	if at, ok := uuidv7.Time(d.Env.ID); ok {
		return pgtype.Date{Time: at.UTC(), Valid: true}
	}
	return pgtype.Date{InfinityModifier: pgtype.NegativeInfinity, Valid: true}
}

func endedAs(d *delivery.Delivery) *string {
	switch {
	case d.TooLate:
		return new("expired")
	case d.Declined:
		return new("declined")
	}
	return nil
}

// sharedSQL records messages as processed on behalf of other consumers of the work queue. Another consumer may still be
// running such a message if the message's subject belonged to that consumer until recently. With this record, only one
// of the two consumers' workers can commit the message.
const sharedSQL = `SELECT jetbox.record_for_others($1, $2, NULL, $3)`

// Record inserts the IDs and results of processed messages. It fails if another transaction has already recorded one of
// them. The same statement first applies [Store.ExcludeAnswers] to unanswered.
func (s Store) Record(b *pgx.Batch, ds []*delivery.Delivery, unanswered ...*delivery.Delivery) {
	if shared := delivery.Those(ds, func(d *delivery.Delivery) bool { return d.Shared }); len(shared) > 0 {
		b.Queue(sharedSQL, s.Consumer, delivery.IDs(shared), delivery.Column(shared, (*delivery.Delivery).Subject))
	}
	ds = slices.SortedFunc(slices.Values(ds), func(a, b *delivery.Delivery) int { return bytes.Compare(a.Env.ID[:], b.Env.ID[:]) })
	results := delivery.Column(ds, func(d *delivery.Delivery) *string { return d.Result })
	b.Queue(recordSQL, s.Consumer, delivery.IDs(ds), delivery.Column(ds, (*delivery.Delivery).Subject), results, delivery.Column(ds, endedAs), delivery.IDs(unanswered), lineages(unanswered), delivery.Column(ds, idDay))
}

// recordOneSQL is recordSQL for the usual transaction, which has one job. Without arrays, Postgres needs a third less time for it.
//
// The first condition gives the rest of the transaction the worker's role and settings. The second skips exclude_answers,
// which is needed only if answers are in use or a cancellation is open.
const recordOneSQL = `
INSERT INTO jetbox.inbox (message_id, consumer, day, subject, result, ended_as)
SELECT $2::uuid, $1, CASE WHEN $6::date BETWEEN current_date - 1 AND current_date + 1 OR $6 = '-infinity' THEN $6 ELSE jetbox.look_up_day($2) END, $3, $4::text::json, $5
WHERE CASE
	WHEN pg_catalog.num_nulls(CASE WHEN pg_catalog.current_setting('role') <> $8 THEN pg_catalog.set_config('role', $8, true) END,
		pg_catalog.set_config('row_security', 'off', true), pg_catalog.set_config('statement_timeout', '0', true),
		pg_catalog.set_config('lock_timeout', '250ms', true)) < 0 THEN false
	WHEN $7::text IS NULL AND jetbox.has_no_answers_to_exclude() THEN true
	ELSE pg_catalog.num_nulls(jetbox.exclude_answers($1, ARRAY[$2], ARRAY[$7])) >= 0 END
RETURNING pg_catalog.set_config('lock_timeout', '0', true)`

// RecordOne is like Record(b, {d}, d) for a message that is not shared. It also has the effect of database.OursForGoodSQL, and
// switches back to role if role is not nil.
func (s Store) RecordOne(b *pgx.Batch, d *delivery.Delivery, role *string) {
	b.Queue(recordOneSQL, s.Consumer, d.ID(), d.Subject(), d.Result, endedAs(d), idDay(d), d.Lineage, role)
}

// Statements for the savepoint in the worker's transactions. Only the latest savepoint is ever used.
const (
	SavepointSQL = `SAVEPOINT jetbox`
	ReleaseSQL   = `RELEASE SAVEPOINT jetbox`
	UndoSQL      = `ROLLBACK TO SAVEPOINT jetbox`
)

// Check inserts the IDs of ds into the inbox and rolls the insert back. It fails if another transaction has processed
// or cancelled one of the messages since their history was loaded. If such a transaction is still open, Check waits for
// it until the lock_timeout.
func (s Store) Check(b *pgx.Batch, ds []*delivery.Delivery) {
	if len(ds) > 0 {
		b.Queue(SavepointSQL)
		s.Record(b, ds)
		b.Queue(UndoSQL)
	}
}

// The worker brackets its writes to the inbox with these statements, because an application's open transaction may have inserted the
// same rows. The other writes have no limit, because they only wait for jetbox's own short transactions.
//
// ExcludeAnswers has just checked for open cancellations, so the limit only has to cover a cancellation that began a moment ago. It
// therefore ends long before Postgres checks the cancelling transaction for a deadlock.
const (
	LimitLockWaitsSQL = `SET LOCAL lock_timeout = '250ms'`
	AllowLockWaitsSQL = `SET LOCAL lock_timeout = 0`
)

// IsLocked reports whether the outcome of a job could not be recorded because of LimitLockWaitsSQL.
func IsLocked(err error) bool {
	return errors.Is(err, verdict.ErrRecord) && database.IsLockTimeout(err) && !verdict.Is[verdict.CommitError](err)
}

// A transaction that has called handlers sets this savepoint before it records their outcomes, so that it can try again after a stall.
const (
	BeforeRecordSQL = `SAVEPOINT jetbox_record`
	UndoRecordSQL   = `ROLLBACK TO SAVEPOINT jetbox_record`
)

var rowPosition = regexp.MustCompile(`^.*\d, ?\d`)

// IsStalled reports whether err is a lock timeout during recording (see IsLocked) that was not a wait for another transaction's row. The
// SQL function jetbox.waited_for_row applies the same rule, and its comment explains the rule.
func IsStalled(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && IsLocked(err) && !rowPosition.MatchString(e.Where)
}

// Explain converts a constraint violation in the inbox to verdict.ErrSettled or verdict.ErrForgotten.
func Explain(err error) error {
	e, ok := errors.AsType[*pgconn.PgError](err)
	switch {
	case !ok || e.SchemaName != "jetbox" || !strings.HasPrefix(e.TableName, "inbox"):
		return err
	case e.Code == "23505":
		return verdict.ErrSettled
	case e.Code == "23514": // check_violation: the inbox has no partition for the row
		return verdict.ErrForgotten
	}
	return err
}

const endTurnsSQL = `SELECT jetbox.end_turns($1)`

// EndTurns releases the turns of the finished messages ds, so that the next messages can get their turns.
func (s Store) EndTurns(b *pgx.Batch, ds []*delivery.Delivery) {
	if ds = delivery.Those(ds, (*delivery.Delivery).HasTurn); len(ds) > 0 {
		b.Queue(endTurnsSQL, delivery.IDs(ds))
	}
}

// Ask queues a query about ds. The first column of each row is the ID of a delivery, and the other columns are scanned
// into columns. Ask then calls learn with that delivery.
func Ask(b *pgx.Batch, ds []*delivery.Delivery, learn func(*delivery.Delivery), columns []any, sql string, args ...any) {
	byID := index(ds)
	b.Queue(sql, args...).Query(func(rows pgx.Rows) error {
		var id uuid.UUID
		_, err := pgx.ForEachRow(rows, append([]any{&id}, columns...), func() error {
			learn(byID[id])
			return nil
		})
		return err
	})
}
