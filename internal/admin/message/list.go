package message

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

// Listed is one entry in a list of messages: the message's status, and the additional fields that lists display.
type Listed struct {
	Status
	Key        string
	EnqueuedAt time.Time
	Preview    string
	outboxID   int64
}

const previewsSQL = `SELECT message_id, ` + deadletter.PreviewSQL + ` FROM jetbox.current_copy($1, $2)`

// addDetails sets the Priority of jobs. If previews is true, it also sets their Preview, unless the database role may not read payloads.
func addDetails(ctx context.Context, tx pgx.Tx, jobs []Listed, previews bool) error {
	ids, fromID := make([]uuid.UUID, len(jobs)), int64(math.MaxInt64)
	for i, l := range jobs {
		ids[i], fromID = l.ID, min(fromID, l.outboxID)
	}
	priorities, err := readPriorities(ctx, tx, ids, fromID)
	for i, l := range jobs {
		jobs[i].Priority = priorities[l.ID]
	}
	if err != nil || !previews {
		return err
	}
	var id uuid.UUID
	var preview string
	rows, _ := tx.Query(ctx, previewsSQL, ids, fromID) // ForEachRow returns the error
	_, err = pgx.ForEachRow(rows, []any{&id, &preview}, func() error { jobs[slices.Index(ids, id)].Preview = preview; return nil })
	return err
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
	Status     string     `json:"status" enum:"scheduled,waiting,running,retrying,done,dead,cancelled,merged,expired" doc:"The same as state, except that a published job is reported as waiting"`
	EnqueuedAt time.Time  `json:"enqueued_at"`
	Attempts   int        `json:"attempts" doc:"The number of failed attempts"`
	Error      string     `json:"error,omitempty" doc:"The first line of the latest error of a job that is retrying or dead"`
	RunAt      *time.Time `json:"run_at,omitempty" doc:"When the job is due, if that is known"`
	State      string     `json:"state" enum:"scheduled,waiting,running,retrying,done,dead,cancelled,merged,expired,published" doc:"The job's state, as used by the status filter"`
	Preview    string     `json:"preview,omitempty" doc:"The beginning of a JSON payload, if the client may read payloads"`
	Priority   int        `json:"priority,omitempty" doc:"Omitted if it is 0"`
}

// candidate is a job that may belong in a list.
type candidate struct {
	ID         uuid.UUID
	Subject    string
	Key        string
	EnqueuedAt time.Time
	OutboxID   int64 // zero if the outbox no longer has the job
}

// candidateColumns converts a copy o to a candidate. If a job was created long before its row was inserted, the timestamp in its
// ID is shown as its enqueue time. Next steps are an exception, because their IDs contain the timestamp of the job that
// created them.
const candidateColumns = `outbox_id, message_id AS id, subject, coalesce(key, '') AS key,
	CASE WHEN came_from IS NULL AND jetbox.enqueued_at(message_id, enqueued_at) < enqueued_at - interval '1 second'
		THEN jetbox.enqueued_at(message_id, enqueued_at) ELSE enqueued_at END AS enqueued_at`

// describe returns the status of the first matching candidates, up to the given limit.
func (q query) describe(ctx context.Context, tx pgx.Tx, candidates []candidate, limit int) (map[uuid.UUID]Status, error) {
	if len(candidates) == 0 {
		return nil, nil
	}
	ids, fromID := make([]uuid.UUID, len(candidates)), candidates[0].OutboxID
	for i, c := range candidates {
		ids[i], fromID = c.ID, min(fromID, c.OutboxID)
	}
	page := `@ids::uuid[]`
	if q.checksState() {
		page = `ARRAY (WITH found AS (SELECT @ids::uuid[] AS ids, @from_id::bigint AS from_id)
			SELECT s.id FROM found, jetbox.states(found.ids, found.from_id) s WHERE ` + q.stateSQL() + ` AND ` + q.currentPayloadSQL() + `
			ORDER BY array_position(found.ids, s.id) LIMIT @limit)`
	}
	list, err := database.Collect[Status](ctx, tx, "read the status of jobs", statusSQL+`(`+page+`, @from_id) s`,
		q.args(pgx.NamedArgs{"ids": ids, "from_id": fromID, "limit": limit}))
	statuses := make(map[uuid.UUID]Status, len(list))
	for _, s := range list {
		statuses[s.ID] = s
	}
	return statuses, err
}

// Job converts l to the form that the CLI and the jobs API return.
func (l Listed) Job() ListedJob {
	j := ListedJob{ID: l.ID, Subject: value(l.Subject), Key: l.Key, Status: l.State, State: l.State, EnqueuedAt: l.EnqueuedAt, Attempts: value(l.Attempts), Error: l.latestError(), Preview: l.Preview}
	j.Priority = l.Priority
	if l.State == jobfilter.Published {
		j.Status = jobfilter.Waiting
	}
	if !l.Ended() && !l.answersLater() {
		j.RunAt = l.RunAt
	}
	return j
}

// latestError returns the beginning of a dead letter's reason, or of the error of the latest attempt.
func (l Listed) latestError() string {
	text := value(l.Reason)
	if !l.Ended() && len(l.Errors) > 0 {
		text = slices.MaxFunc(l.Errors, func(a, b deadletter.Attempt) int { return a.At.Compare(b.At) }).Error
	}
	line, _, _ := strings.Cut(text, "\n")
	return fmt.Sprintf("%.200s", line)
}
