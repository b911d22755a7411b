package message

import (
	"context"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
)

// Listed is one entry in a list of messages: the message's status, and the additional fields that lists display.
type Listed struct {
	Status
	Key        string
	EnqueuedAt time.Time
	JobStatus  string // the job's status, as package jobfilter defines it
	Error      string // the first line of the latest error
}

// Took returns the time from the message's INSERT to its effect, or zero if the message is not done.
func (l Listed) Took() time.Duration {
	if l.Status.Status != Done {
		return 0
	}
	return max(l.ChangedAt.Sub(l.EnqueuedAt), time.Microsecond)
}

// ListedJob is an entry in a list of jobs, in the form that the CLI and the jobs API return.
type ListedJob struct {
	ID         uuid.UUID  `json:"id"`
	Subject    string     `json:"subject"`
	Key        string     `json:"key,omitempty"`
	Status     string     `json:"status" enum:"scheduled,waiting,running,retrying,done,dead,cancelled,merged,expired" doc:"The job's status, as used by the status filter. GET /jobs/{id} reports waiting, running and retrying jobs as queued or sent"`
	EnqueuedAt time.Time  `json:"enqueued_at"`
	Attempts   int        `json:"attempts" doc:"The number of failed attempts of a job that is retrying or dead"`
	Error      string     `json:"error,omitempty" doc:"The first line of the latest error"`
	RunAt      *time.Time `json:"run_at,omitempty" doc:"When the job is due, if that is known"`
}

// row is a Listed together with its position in the outbox.
type row struct {
	Listed
	OutboxID int64 // zero if the outbox no longer has the message
}

// describeSQL adds the state of each message to a preceding common table expression named page. It reports published
// messages as queued, which sentSQL then corrects. If a message was created long before its row was inserted, the
// timestamp in its ID is shown as its enqueue time. Next steps are an exception, because their IDs contain the timestamp
// of the message that created them.
const describeSQL = `
SELECT o.outbox_id, o.message_id AS id, o.subject, coalesce(o.key, '') AS key,
	CASE WHEN NOT o.is_step AND jetbox.enqueued_at(o.message_id, o.enqueued_at) < o.enqueued_at - interval '1 second'
		THEN jetbox.enqueued_at(o.message_id, o.enqueued_at) ELSE o.enqueued_at END AS enqueued_at,
	` + statusOfJob + ` AS job_status,
	coalesce(e.ended_as, CASE WHEN s.run_at IS NOT NULL THEN 'scheduled' WHEN w.what = 'its answer' OR w.what IS NULL AND f.attempts > 0 THEN 'sent' ELSE 'queued' END) AS status,
	coalesce(d.attempts, f.attempts, 0) AS attempts, f.consumer, coalesce(left(split_part(d.reason, E'\n', 1), 200), ` + latestError + `, '') AS error,
	coalesce(s.run_at, CASE WHEN w.what IS NULL THEN f.retry_at ELSE w.until END) AS run_at,
	e.ended_at AS changed_at, w.what AS waits_for, ` + atWork + `o.message_id) AS running
FROM page o
LEFT JOIN (SELECT DISTINCT ON (id) * FROM jetbox.ends(ARRAY (SELECT message_id FROM page)) WHERE ended_as <> 'forgotten') e ON e.id = o.message_id
CROSS JOIN LATERAL jetbox.waits_for(o.message_id) w
LEFT JOIN LATERAL (SELECT s.run_at FROM jetbox.scheduled s WHERE s.message_id = o.message_id LIMIT 1) s ON true
LEFT JOIN LATERAL (SELECT d.attempts, d.reason FROM jetbox.dead_letter d WHERE d.message_id = o.message_id ORDER BY d.died_at DESC LIMIT 1) d ON true
LEFT JOIN LATERAL (SELECT max(attempt) AS attempts, max(consumer) AS consumer, max(retry_at) AS retry_at
	FROM jetbox.failed_attempt f WHERE f.message_id = o.message_id) f ON true`

// describe runs the SQL query in page, and returns the state of the selected messages in the given order.
func describe(ctx context.Context, tx pgx.Tx, page, order string, args pgx.NamedArgs) ([]row, error) {
	sql := `WITH page AS MATERIALIZED (` + page + ` ORDER BY ` + order + ` LIMIT @limit)` + describeSQL + ` ORDER BY ` + order
	rows, _ := tx.Query(ctx, sql, args) // CollectRows returns the error
	return pgx.CollectRows(rows, pgx.RowToStructByNameLax[row])
}

// sentSQL selects the messages in $1 whose latest row has been published. None of these rows has an id below $2.
const sentSQL = `
WITH newest AS MATERIALIZED (
	SELECT max(id) AS id FROM jetbox.outbox WHERE message_id = ANY ($1) AND id >= $2 GROUP BY message_id)
SELECT message_id FROM jetbox.outbox_status WHERE state = 'sent' AND id = ANY (ARRAY (SELECT id FROM newest))
	AND id BETWEEN (SELECT min(id) FROM newest) AND (SELECT max(id) FROM newest)`

// findSent returns the messages that are marked as queued in rows, but have in fact been published.
func findSent(ctx context.Context, tx pgx.Tx, rows []row) ([]uuid.UUID, error) {
	var ids []uuid.UUID
	var outboxIDs []int64
	for _, r := range rows {
		if r.Status.Status == Queued && r.WaitsFor == nil && r.OutboxID > 0 {
			ids, outboxIDs = append(ids, r.ID), append(outboxIDs, r.OutboxID)
		}
	}
	if len(ids) == 0 {
		return nil, nil
	}
	found, _ := tx.Query(ctx, sentSQL, ids, slices.Min(outboxIDs)) // CollectRows returns the error
	return pgx.CollectRows(found, pgx.RowTo[uuid.UUID])
}

// complete converts rows to a list in which each message appears once.
func complete(ctx context.Context, tx pgx.Tx, rows []row) (list []Listed, err error) {
	sent, err := findSent(ctx, tx, rows)
	if err != nil {
		return nil, err
	}
	seen := map[uuid.UUID]bool{}
	for _, r := range rows {
		if seen[r.ID] {
			continue
		}
		seen[r.ID] = true
		if slices.Contains(sent, r.ID) {
			r.Status.Status = Sent
		}
		if r.Ended() {
			// Do not show a finished message as running, even if another consumer is still running it.
			r.Running = nil
		}
		list = append(list, r.Listed)
	}
	return list, nil
}

// Job converts l to the form that the CLI and the jobs API return.
func (l Listed) Job() ListedJob {
	j := ListedJob{ID: l.ID, Subject: value(l.Subject), Key: l.Key, Status: l.JobStatus, EnqueuedAt: l.EnqueuedAt, Attempts: value(l.Attempts), Error: l.Error}
	if !l.Ended() && !l.answersLater() {
		j.RunAt = l.RunAt
	}
	return j
}
