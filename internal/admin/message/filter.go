package message

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"strings"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/deadletter"
	"github.com/jetboxhq/jetbox/internal/jobfilter"
	"github.com/jetboxhq/jetbox/internal/streams"
)

// ErrPayloadsForbidden reports a payload filter that the database role is not allowed to apply.
var ErrPayloadsForbidden = errors.New("this database role may not read payloads, so it cannot filter by them; to allow that, run: " +
	"GRANT SELECT ON jetbox.outbox, jetbox.waiting, jetbox.scheduled, jetbox.awaited, jetbox.postponed TO jetbox_operator, jetbox_api")

// query builds the SQL for a filter. In its conditions, o is a row with the columns in copyColumns.
type query struct {
	jobfilter.Filter
	text     string   // the value of Search.Text
	subjects []string // the value of Search.Subjects
}

// otherTables lists the tables besides the outbox that may hold a copy of a job, each with the column that says when the row
// was written. They are searched too, because the job's rows in the outbox may already have been removed.
var otherTables = [][2]string{
	{"jetbox.scheduled", "created_at"},
	{"jetbox.waiting", "arrived_at"},
	{"jetbox.awaited", "since"},
	{"jetbox.postponed", "stored_at"},
	{"jetbox.dead_letter", "died_at"},
}

// copyColumns describe a row of the outbox. Each turn, replay and redrive of a job adds a row with resend set.
const copyColumns = `id AS outbox_id, message_id, subject, key, resend IS TRUE AS is_later, came_from IS NOT NULL AS is_step,
	CASE WHEN resend THEN jetbox.enqueued_at(message_id, created_at) ELSE created_at END AS enqueued_at`

// rowSQL returns the conditions that can be evaluated on a single row, without reading the job's history.
func (q query) rowSQL() string {
	sql := jobfilter.RowSQL + ` AND (@text = '' OR subject ~ @text_pattern OR key = @text)`
	if len(q.subjects) > 0 {
		sql += ` AND subject ~ @subjects`
	}
	if len(q.Payload) > 0 {
		sql += ` AND ` + jobfilter.PayloadSQL
	}
	return sql
}

// outboxSQL returns a query for the matching rows of the outbox that also satisfy where.
func (q query) outboxSQL(where string) string {
	return `SELECT ` + copyColumns + ` FROM jetbox.outbox o WHERE ` + where + ` AND ` + q.rowSQL()
}

// othersSQL is like outboxSQL, but queries the tables in otherTables.
func (q query) othersSQL(where string) string {
	var parts []string
	for _, t := range otherTables {
		parts = append(parts, fmt.Sprintf(`SELECT 0::bigint AS outbox_id, message_id, subject, key, true AS is_later, false AS is_step, jetbox.enqueued_at(message_id, %s) AS enqueued_at
			FROM %s o WHERE subject <> '' AND %s AND %s`, t[1], t[0], where, q.rowSQL()))
	}
	return strings.Join(parts, "\nUNION ALL ")
}

// jobsSQL returns a query with one row for each matching job whose ID satisfies where.
func (q query) jobsSQL(where string) string {
	return `SELECT * FROM (SELECT DISTINCT ON (message_id) * FROM (` + q.outboxSQL(where) + "\nUNION ALL " + q.othersSQL(where) + `) copies
		ORDER BY message_id DESC, is_later, outbox_id DESC) o WHERE ` + q.jobSQL()
}

// statusOfJob is an SQL expression for the status of the job o.message_id, as package jobfilter defines it. It agrees with
// jetbox.ends, which is too slow to call for every row of a search. OFFSET 0 forces one index lookup per job.
const statusOfJob = `CASE WHEN EXISTS (SELECT FROM jetbox.dead_letter d WHERE d.message_id = o.message_id OFFSET 0) THEN 'dead' ELSE coalesce(
	(SELECT coalesce(nullif(i.ended_as, 'declined'), CASE WHEN i.cancelled THEN 'cancelled' WHEN i.consumer = '$relay' THEN 'merged' ELSE 'done' END) AS how
		FROM jetbox.inbox i WHERE i.message_id = o.message_id AND i.day = jetbox.inbox_day(o.message_id)
		ORDER BY i.cancelled IS TRUE OR i.consumer = '$relay' LIMIT 1),
	CASE WHEN EXISTS (SELECT FROM jetbox.scheduled s WHERE s.message_id = o.message_id OFFSET 0) THEN 'scheduled'
		WHEN o.message_id IN (` + runningIDs + `) THEN 'running'
		WHEN EXISTS (SELECT FROM jetbox.awaited a WHERE a.message_id = o.message_id AND NOT a.early OFFSET 0) THEN 'running'
		WHEN EXISTS (SELECT FROM jetbox.failed_attempt f WHERE f.message_id = o.message_id OFFSET 0) THEN 'retrying'
		ELSE 'waiting' END) END`

const runningIDs = `SELECT message_id FROM jetbox.at_work`

// latestError is the first line of the latest error of the job o.message_id, if the job is not dead.
const latestError = `(SELECT left(split_part(f.error, E'\n', 1), 200) FROM jetbox.failed_attempt f WHERE f.message_id = o.message_id ORDER BY f.failed_at DESC LIMIT 1)`

const (
	errorSQL = `(EXISTS (SELECT FROM jetbox.dead_letter d WHERE d.message_id = o.message_id AND ` + deadletter.ReasonSQL + ` OFFSET 0)
	OR EXISTS (SELECT FROM (SELECT ` + latestError + ` AS error OFFSET 0) f WHERE strpos(error, @reason) > 0 OR strpos(` + holdups.PlainError + `, @reason) > 0))`
	consumerSQL = `EXISTS (SELECT FROM jetbox.failed_attempt f WHERE f.message_id = o.message_id AND f.consumer = @consumer
	UNION ALL SELECT FROM jetbox.dead_letter d WHERE d.message_id = o.message_id AND d.consumer = @consumer
	UNION ALL SELECT FROM jetbox.inbox i WHERE i.message_id = o.message_id AND i.consumer = @consumer AND i.subject <> '')`
)

// jobSQL returns the conditions that rowSQL does not cover.
func (q query) jobSQL() string { return jobfilter.TimeSQL("o.enqueued_at") + ` AND ` + q.historySQL() }

// historySQL returns the conditions that need only o.message_id.
func (q query) historySQL() string {
	sql := `true`
	if q.Status != "" {
		sql += ` AND ` + statusOfJob + ` = @status`
	}
	if q.Error != "" {
		sql += ` AND ` + errorSQL
	}
	if q.Consumer != "" {
		sql += ` AND ` + consumerSQL
	}
	return sql
}

// args returns the arguments of the query's conditions, merged with the additional arguments in more.
func (q query) args(more pgx.NamedArgs) pgx.NamedArgs {
	args := pgx.NamedArgs{"text": q.text, "text_pattern": prefixPattern(q.text), "subjects": streams.Pattern(q.subjects), "status": q.Status, "consumer": q.Consumer}
	maps.Copy(args, q.Args())
	maps.Copy(args, deadletter.ReasonArgs(q.Error))
	maps.Copy(args, more)
	return args
}

// prefixPattern returns a regular expression for a subject with wildcards, and for the subjects below it.
func prefixPattern(text string) string {
	return "^" + strings.ReplaceAll(regexp.QuoteMeta(strings.TrimSuffix(text, ".>")), `\*`, `[^.]+`) + `([.]|$)`
}

// read calls do in a read-only transaction. It disables generic plans, because the planner can eliminate most of the
// conditions once it knows their arguments.
func (q query) read(ctx context.Context, db database.DB, do func(pgx.Tx) error) error {
	if err := q.Validate(); err != nil {
		return err
	}
	err := database.ReadByIndex(ctx, db, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, `SET LOCAL plan_cache_mode = force_custom_plan; SET LOCAL work_mem = '64MB'`); err != nil {
			return err
		}
		return do(tx)
	})
	switch {
	case err == nil:
		return nil
	case len(q.Payload) > 0 && database.IsForbidden(err):
		return ErrPayloadsForbidden
	}
	return fmt.Errorf("search for jobs: %w", err)
}

// Match is a job that a filter has selected.
type Match struct {
	ID      uuid.UUID
	Subject string
}

const isUnfinished = `NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = o.message_id AND i.day = jetbox.inbox_day(o.message_id) OFFSET 0)
	AND NOT EXISTS (SELECT FROM jetbox.dead_letter d WHERE d.message_id = o.message_id OFFSET 0)`

// Unfinished returns all jobs that match f and may still run.
func Unfinished(ctx context.Context, db database.DB, f jobfilter.Filter) (matches []Match, err error) {
	q := query{Filter: f}
	err = q.read(ctx, db, func(tx pgx.Tx) error {
		// If millions of finished jobs match, a hash join removes them much faster than one index lookup per job.
		if _, err := tx.Exec(ctx, `SET LOCAL enable_seqscan = on`); err != nil {
			return err
		}
		sql := `SELECT message_id AS id, subject FROM (` + q.jobsSQL(`NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = o.message_id)`) + `) o WHERE ` + isUnfinished
		matches, err = database.Collect[Match](ctx, tx, "select unfinished jobs", sql, q.args(nil))
		return err
	})
	return matches, err
}
