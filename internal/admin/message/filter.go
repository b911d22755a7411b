package message

import (
	"cmp"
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
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

// ErrPayloadsForbidden reports a payload filter that the database role is not allowed to apply.
var ErrPayloadsForbidden = errors.New("this database role may not read payloads, so it cannot filter by them; to allow that, run: " +
	"GRANT SELECT ON jetbox.outbox TO jetbox_operator, jetbox_api")

// query builds the SQL for a filter. In its conditions, o is a copy of a job, that is, a row of jetbox.outbox_job or
// jetbox.held_job.
//
// Jobs are selected in two steps. The first finds the candidates, which are the jobs that have a matching copy. The second
// checks the conditions on their state and current payload, which takes longer.
type query struct {
	jobfilter.Filter
	text     string   // the value of Search.Text
	subjects []string // the value of Search.Subjects
	only     string   // the value of Search.Only
}

const shortID = 8 // the number of characters at the end of an ID that lists show

// rowSQL returns the conditions that can be evaluated on a single row, without reading the job's history.
func (q query) rowSQL() string {
	text := `@text = '' OR subject ~ @text_pattern OR key = @text`
	if wildcard.IsPattern(q.text) {
		text += ` OR event_subject ~ @text_pattern AND event_id IS NOT NULL`
	}
	if len(q.text) == shortID {
		text += ` OR right(message_id::text, length(@text)) = @text`
	}
	sql := jobfilter.RowSQL + ` AND (` + text + `)`
	if len(q.subjects) > 0 {
		sql += ` AND subject ~ @subjects`
	}
	if q.Event != "" {
		sql += ` AND ` + jobfilter.EventSQL
	}
	if len(q.Payload) > 0 {
		sql += ` AND ` + jobfilter.PayloadSQL
	}
	return sql
}

// copiesSQL returns a query for the matching copies in the given view that also satisfy where.
func (q query) copiesSQL(view, where string) string {
	return `SELECT outbox_id, message_id, subject, key, resend, came_from, enqueued_at FROM ` + view + ` o WHERE ` + where + ` AND ` + q.rowSQL()
}

const (
	outboxCopies = "jetbox.outbox_job"
	heldCopies   = "jetbox.held_job"
)

// jobsSQL returns a query with one row for each job that has a matching copy for which where is true. It prefers the job's first
// row in the outbox, which has the time at which the job was enqueued.
func (q query) jobsSQL(where string) string {
	return `SELECT DISTINCT ON (message_id) * FROM (` + q.copiesSQL(outboxCopies, where) + ` UNION ALL ` + q.copiesSQL(heldCopies, where) + `) copies
		ORDER BY message_id DESC, resend, outbox_id DESC`
}

// latestError is the latest error of the job o.message_id, if the job is not dead.
const latestError = `(SELECT f.error FROM jetbox.failure f WHERE f.message_id = o.message_id ORDER BY f.failed_at DESC LIMIT 1)`

const (
	errorSQL = `(EXISTS (SELECT FROM jetbox.dead_letter d WHERE d.message_id = o.message_id AND ` + deadletter.ReasonSQL + ` OFFSET 0)
	OR EXISTS (SELECT FROM (SELECT ` + latestError + ` AS error OFFSET 0) f WHERE ` + holdups.HasError + `))`
	// notDoneSQL quickly rules out most of the jobs that are done. It is only an optimization: jetbox.states determines the actual state.
	notDoneSQL = `NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = o.message_id AND i.day = jetbox.inbox_day(o.message_id)
	AND i.ended_as IS NULL AND i.cancelled IS NOT TRUE AND i.consumer <> '$relay' AND i.subject <> '' OFFSET 0)`
	// hasFailedSQL keeps the jobs that one consumer has finished, but that may be failing for another.
	hasFailedSQL = `EXISTS (SELECT FROM jetbox.failed_attempt f WHERE f.message_id = o.message_id OFFSET 0)`
	consumerSQL  = `EXISTS (SELECT FROM jetbox.failed_attempt f WHERE f.message_id = o.message_id AND f.consumer = @consumer
	UNION ALL SELECT FROM jetbox.at_work r WHERE r.message_id = o.message_id AND r.consumer = @consumer
	UNION ALL SELECT FROM jetbox.awaited a WHERE a.message_id = o.message_id AND a.consumer = @consumer AND a.attempt > 0
	UNION ALL SELECT FROM jetbox.dead_letter d WHERE d.message_id = o.message_id AND d.consumer = @consumer
	UNION ALL SELECT FROM jetbox.inbox i WHERE i.message_id = o.message_id AND i.consumer = @consumer AND i.subject <> '')`
)

// jobSQL returns the conditions that rowSQL does not cover.
func (q query) jobSQL() string { return jobfilter.TimeSQL("o.enqueued_at") + ` AND ` + q.historySQL() }

// historySQL returns the conditions that need only o.message_id.
func (q query) historySQL() string {
	sql := `true`
	if q.only == Pending || q.Status != "" && q.Status != jobfilter.Done && q.Status != jobfilter.Dead {
		sql += ` AND (` + notDoneSQL + ` OR ` + hasFailedSQL + `)`
	}
	if q.Error != "" {
		sql += ` AND ` + errorSQL
	}
	if q.Consumer != "" {
		sql += ` AND ` + consumerSQL
	}
	return sql
}

// checksState reports whether stateSQL or currentPayloadSQL can reject a candidate.
func (q query) checksState() bool {
	return q.Status != "" || q.Error != "" || len(q.Payload) > 0 || onlySQL[q.only] != ""
}

// stateSQL returns the conditions on a row s of jetbox.states.
func (q query) stateSQL() string {
	sql := `@status IN ('', s.state)`
	if q.Error != "" { // a job that is running again, or has ended in another way, may still have failed attempts
		sql += ` AND (s.state IN ('retrying', 'dead') OR @status = 'running')`
	}
	return sql + onlySQL[q.only]
}

// The values of Search.Only.
const (
	Unpublished = "unpublished" // the jobs that are waiting for the relay to publish them
	Pending     = "pending"     // the jobs that are waiting or retrying
)

var onlySQL = map[string]string{Unpublished: ` AND s.place = 'outbox'`, Pending: ` AND s.state IN ('waiting', 'retrying')`}

// currentPayloadSQL returns the condition that the job s.id still has a matching payload, because a debounce can replace it. It
// reads the arguments of jetbox.states from a common table expression named found.
func (q query) currentPayloadSQL() string {
	if len(q.Payload) == 0 {
		return `true`
	}
	return `(s.id IN (SELECT message_id FROM found, jetbox.current_copy(found.ids, found.from_id) WHERE ` + jobfilter.PayloadSQL + `)) IS TRUE`
}

// args returns the arguments of the query's conditions, merged with the additional arguments in more.
func (q query) args(more pgx.NamedArgs) pgx.NamedArgs {
	args := pgx.NamedArgs{"text": q.text, "text_pattern": prefixPattern(q.text), "subjects": wildcard.Pattern(q.subjects), "status": q.Status, "consumer": q.Consumer}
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
		if len(q.Payload) > 0 {
			var may bool
			if err := tx.QueryRow(ctx, `SELECT jetbox.may_read_payloads()`).Scan(&may); err != nil || !may {
				return cmp.Or(err, ErrPayloadsForbidden)
			}
		}
		return do(tx)
	})
	if err == nil || errors.Is(err, ErrPayloadsForbidden) {
		return err
	}
	return fmt.Errorf("search for jobs: %w", err)
}

// Match is a job that a filter has selected.
type Match struct {
	ID      uuid.UUID
	Subject string
}

// simpleSubjectsSQL lists the subjects for which jetbox.ends, which is several times faster than jetbox.states, is enough to tell whether
// a job is unfinished. A subject qualifies if a local consumer receives it and the filter has no condition on status, error or payload.
const simpleSubjectsSQL = `SELECT s.subject FROM (SELECT DISTINCT subject FROM wanted WHERE NOT @checks_state::boolean OFFSET 0) s
	WHERE EXISTS (SELECT FROM jetbox.readers(s.subject))`

// sharedSQL lists the subjects of the streams on which several consumers of this database receive the same message.
const sharedSQL = `SELECT s.takes FROM jetbox.relay_stream s WHERE NOT s.queue AND (SELECT count(*) FROM jetbox.consumer c WHERE c.stream = s.name) > 1`

// partlyFinishedSQL returns a query for the matching events that one consumer has finished and another has not. Unless they are failing, their status is
// that of a finished job, so they match no filter on the status or error of an unfinished job.
func (q query) partlyFinishedSQL() string {
	return `WITH event AS MATERIALIZED (
			SELECT message_id, subject FROM (` + q.jobsSQL(`subject ~ ANY (ARRAY (`+sharedSQL+`))`) + `) o WHERE EXISTS (` + sharedSQL + `) AND ` + q.jobSQL() + `),
		open AS (SELECT message_id FROM event EXCEPT SELECT jetbox.ended_for_all(array_agg(message_id), array_agg(subject)) FROM event)
		SELECT e.id, event.subject FROM jetbox.ends(ARRAY (TABLE open)) e JOIN event ON event.message_id = e.id WHERE e.ended_as IN ('done', 'dead', 'expired')`
}

// Unfinished returns all jobs that match f and may still run. It also returns the unfinished jobs that were created by one of
// the jobs in parents, if they match the subject, key, event and payload of f.
//
// It uses a single snapshot, so if a job finishes at the same time, the result contains either that job or its next step.
func Unfinished(ctx context.Context, db database.DB, f jobfilter.Filter, parents ...uuid.UUID) (matches []Match, err error) {
	q := query{Filter: f}
	open := `NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = o.message_id)`
	if f.Status == jobfilter.Retrying || f.Error != "" {
		open = `(o.message_id IN (SELECT message_id FROM jetbox.failed_attempt) OR came_from = ANY (@parents::uuid[]))`
	}
	sql := `WITH open AS MATERIALIZED (` + q.jobsSQL(open) + `),
		child AS MATERIALIZED (SELECT unnest(array_agg(message_id)) FROM open WHERE came_from = ANY (@parents::uuid[])),
		wanted AS MATERIALIZED (SELECT message_id, outbox_id, subject FROM open o WHERE message_id IN (TABLE child) OR ` + q.jobSQL() + `),
		simple AS MATERIALIZED (` + simpleSubjectsSQL + `),
		found AS MATERIALIZED (SELECT array_agg(message_id) AS ids, min(outbox_id) AS from_id FROM wanted WHERE subject NOT IN (TABLE simple))
		SELECT message_id AS id, subject FROM wanted WHERE subject IN (TABLE simple) AND message_id NOT IN (
			SELECT id FROM jetbox.ends(ARRAY (SELECT message_id FROM wanted WHERE subject IN (TABLE simple))) WHERE ended_as <> 'forgotten')
		UNION ALL
		SELECT s.id, s.subject FROM found, jetbox.states(found.ids, found.from_id) s
		WHERE s.state = ANY (@unfinished) AND (s.id IN (TABLE child) OR ` + q.stateSQL() + `) AND ` + q.currentPayloadSQL()
	if f.Status == "" && f.Error == "" {
		sql += ` UNION ALL (` + q.partlyFinishedSQL() + `)`
	}
	err = q.read(ctx, db, func(tx pgx.Tx) error {
		// If millions of finished jobs match, a hash join removes them much faster than one index lookup per job.
		if _, err := tx.Exec(ctx, `SET LOCAL enable_seqscan = on`); err != nil {
			return err
		}
		args := pgx.NamedArgs{"parents": parents, "unfinished": jobfilter.Unfinished, "checks_state": q.checksState()}
		matches, err = database.Collect[Match](ctx, tx, "select unfinished jobs", sql, q.args(args))
		return err
	})
	return matches, err
}
