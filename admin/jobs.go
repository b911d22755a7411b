package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

// Filter selects the jobs that match all of its fields. An empty field matches every job.
type Filter struct {
	// Subject is a subject, or a pattern with wildcards such as jobs.>.
	Subject string
	Key     string
	// Status is scheduled, waiting, running, retrying, done, dead, cancelled, merged, expired or published.
	Status string
	// Since and Until restrict the time at which a job was enqueued. Since is inclusive, and Until is exclusive.
	Since time.Time
	Until time.Time
	// Error selects the jobs that contain this text in the first line of their latest error, or in their dead letter's reason.
	Error string
	// Consumer selects the jobs that this consumer has attempted or finished.
	Consumer string
	// Payload selects jobs by fields of their JSON payload. Each key is a field path, such as "order.id", and each value is
	// the text that the field must equal.
	Payload map[string]string
	// Event selects the jobs that an event created for its listeners, but not their next steps. It is the event's ID, its subject, or
	// a pattern such as orders.>.
	Event string
}

// Job is an entry in a list of jobs.
type Job struct {
	ID         uuid.UUID
	Subject    string
	Key        string
	Status     string // the same as State, except that a published job is reported as waiting
	EnqueuedAt time.Time
	Attempts   int        // the number of failed attempts of a job that is retrying or dead
	Error      string     // the first line of the latest error
	RunAt      *time.Time // when the job is due, or nil if that is unknown
	State      string     // one of the values listed for Filter.Status
}

// Operator lists and changes jobs, as the commands jetbox list, cancel, retry and pause do. It needs no connection to NATS.
type Operator struct {
	// DB must have the privileges of the role jetbox_operator.
	DB *pgxpool.Pool
	// Name appears in the audit log. Empty means "application".
	Name string
	// Consumers lists the consumers that must skip a cancelled job, even if their workers have not started yet. It has the same
	// meaning as Config.Consumers.
	Consumers []string
}

func (o Operator) actor() string { return cmp.Or(o.Name, "application") }

// List returns up to limit jobs that match f, the newest first, and the cursor of the next page. Pass an empty cursor for the first
// page. A search stops after about half a second, so a page may be short or empty. The search is complete only when next is empty.
func (o Operator) List(ctx context.Context, f Filter, cursor string, limit int) (jobs []Job, next string, err error) {
	if limit <= 0 {
		return nil, "", fmt.Errorf("admin: the limit is %d, but it must be positive", limit)
	}
	page, err := message.Find(ctx, o.DB, message.Search{Filter: jobfilter.Filter(f), Cursor: cursor, Limit: limit})
	for _, j := range page.Jobs() {
		jobs = append(jobs, Job{j.ID, j.Subject, j.Key, j.Status, j.EnqueuedAt, j.Attempts, j.Error, j.RunAt, j.State})
	}
	return jobs, page.Next, wrap(err)
}

// CountUnfinished returns the number of jobs that Cancel would cancel.
func (o Operator) CountUnfinished(ctx context.Context, f Filter) (int64, error) {
	n, err := operator.CountCancellable(ctx, o.DB, jobfilter.Filter(f))
	return n, wrap(err)
}

// Cancel cancels all unfinished jobs that match f, and returns their number. While it runs, it pauses the subject and key of f, so that
// none of the jobs can start. An empty filter is refused; use the subject > to cancel every job.
func (o Operator) Cancel(ctx context.Context, f Filter) (int64, error) {
	if jobfilter.Filter(f).IsZero() {
		return 0, errors.New("admin: the filter is empty: to cancel every job, set Subject to \">\"")
	}
	n, err := operator.CancelAll(ctx, o.DB, o.actor(), jobfilter.Filter(f), orDefault(o.Consumers), nil)
	return n, wrap(err)
}

// Retry starts the next attempt of all jobs that match f and are waiting for a retry, and returns their number.
func (o Operator) Retry(ctx context.Context, f Filter) (int64, error) {
	did, err := operator.RetryAll(ctx, o.DB, o.actor(), jobfilter.Filter(f), nil)
	return int64(did.Messages), wrap(err)
}

// Pause pauses the messages whose subject matches pattern. The pause lasts for d, or until Resume is called if d is zero.
// If key is not empty, only the messages with that key are paused. Handlers that have already started are not interrupted.
func (o Operator) Pause(ctx context.Context, pattern, key string, d time.Duration) error {
	if d < 0 {
		return fmt.Errorf("admin: the duration of the pause is %v, but it must not be negative", d)
	}
	return wrap(operator.PauseSubject(ctx, o.DB, o.actor(), pattern, key, cmp.Or(d, operator.UntilResumed)))
}

// Resume ends the pause with exactly this pattern and key. It does nothing if there is no such pause.
func (o Operator) Resume(ctx context.Context, pattern, key string) error {
	if err := operator.PauseSubject(ctx, o.DB, o.actor(), pattern, key, 0); !errors.Is(err, operator.ErrNotPaused) {
		return wrap(err)
	}
	return nil
}

func orDefault(consumers []string) []string {
	if len(consumers) == 0 {
		return []string{"worker"}
	}
	return consumers
}

func wrap(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("admin: %w", err)
}
