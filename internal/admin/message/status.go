// Package message reports the status of messages for the CLI, the jobs API and the dashboard. The states and the reasons for
// waiting are defined in migrations/functions/states.sql, and these files present them:
//
//   - status.go: a message's state, and its label
//   - next.go: what a message is waiting for
//   - story.go: a message's history
//   - kin.go: related messages
//   - event.go: the event that created a message
//   - list.go: the state of many messages, which filter.go selects and search.go pages through
//   - tail.go: following all messages live
//
// The package only reads. Package operator makes changes.
package message

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
	"github.com/jetboxhq/jetbox/internal/tables/inspect"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

// The values of Status.Status. Package jobfilter has the values of Status.State.
const (
	Unknown   = "unknown"
	Scheduled = "scheduled"
	Queued    = "queued"
	Sent      = "sent"
	Done      = "done"
	Dead      = "dead"
	Cancelled = "cancelled"
	Merged    = "merged"
	Expired   = "expired"
)

// Status is the current state of a message.
type Status struct {
	ID        uuid.UUID            `json:"id" db:"id"`
	State     string               `json:"state" enum:"scheduled,waiting,running,retrying,done,dead,cancelled,merged,expired,published,unknown" doc:"The job's state, as lists and the status filter name it. published: the job is an event for other services, and no consumer of this database receives it"`
	Status    string               `json:"status" enum:"queued,scheduled,sent,done,dead,cancelled,merged,expired,unknown" doc:"Like state, but with queued or sent instead of waiting, running, retrying and published. sent: the job is in NATS and no worker has finished it yet. merged: it was merged into another job with the same unique_key. expired: its expiry time passed, or it exceeded its stream's max_age. unknown: the job was accepted, but its records have since been deleted"`
	Subject   *string              `json:"subject,omitempty"`
	Consumer  *string              `json:"consumer,omitempty"`
	Result    json.RawMessage      `json:"result,omitempty" doc:"The value that the handler returned. If it is the payload of a next step, it requires the scope operate. For a merged job, merged_into has the ID of the job that replaced it"`
	Declined  bool                 `json:"declined,omitempty" doc:"True if the job is done and has a negative result, such as a declined card"`
	Reason    *string              `json:"reason,omitempty" doc:"Why the job became a dead letter"`
	Errors    []deadletter.Attempt `json:"errors,omitempty" doc:"The failed attempts, oldest first. A finished job keeps the first and the last nine. Attempt 0 means that the handler was busy, and does not count as a failure"`
	Attempts  *int                 `json:"attempts,omitempty" doc:"The number of failed attempts so far"`
	RunAt     *time.Time           `json:"run_at,omitempty" doc:"When the first or next attempt is due"`
	Priority  int                  `json:"priority,omitempty" doc:"Omitted if it is 0, or if the job has finished and is not a dead letter"`
	ChangedAt *time.Time           `json:"changed_at,omitempty"`
	WaitsFor  *string              `json:"-"` // not encoded, because Next reports the same information
	Running   *Running             `json:"running,omitempty" doc:"The worker that is running the job, if the attempt has taken more than a second"`
	HeldKey   *string              `json:"-"` // the key of a message that is waiting in Postgres for a retry
	InBatch   bool                 `json:"-"` // whether the message belongs to a batch; Kin has the details
	Kin
	// Next is not filled in by ReadStatus, because it depends on the overall state of Postgres and NATS. Callers set it to the
	// result of Await.
	Next *Next `json:"next,omitempty" db:"-" doc:"What the job is waiting for and, if known, when the wait ends"`
}

// Badge is the label that is displayed for a state or an event. Tone is one of good, bad, warn, work, next and plain.
type Badge struct{ Title, Tone string }

var tones = map[string]string{jobfilter.Running: "work", jobfilter.Retrying: "warn", jobfilter.Expired: "warn", jobfilter.Done: "good", jobfilter.Dead: "bad"}

// Badge returns the label for the message's state.
func (s Status) Badge() Badge {
	if s.Declined {
		return Badge{s.State, "plain"}
	}
	return Badge{s.State, cmp.Or(tones[s.State], "plain")}
}

// value returns *p, or the zero value if p is nil.
func value[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}

// Ended reports whether the message's outcome is recorded in this database. Only an operator can change it then.
func (s Status) Ended() bool {
	return slices.Contains([]string{Done, Dead, Cancelled, Merged, Expired}, s.Status)
}

// MergedInto returns the ID of the message that this one was merged into, or "" if it was not merged.
func (s Status) MergedInto() string {
	if s.Status != Merged {
		return ""
	}
	return mergedInto(s.Result)
}

// tooLate describes a message that a worker has recorded as expired.
const tooLate = "its expiry time passed before it could finish"

// endByRelay returns the state and a description of a message that the relay has merged or expired.
func endByRelay(result json.RawMessage) (what, text string) {
	if into := mergedInto(result); into != "" {
		return Merged, "into " + into
	}
	return Expired, "it exceeded the stream's max_age"
}

func mergedInto(result json.RawMessage) string {
	var r struct {
		MergedInto string `json:"merged_into"`
	}
	// The error is ignored, because a handler's result can be any JSON value.
	_ = json.Unmarshal(result, &r)
	return r.MergedInto
}

// CanTry reports whether operator.TryNow can run the message early.
func (s Status) CanTry() bool {
	return s.Status == Sent && value(s.Attempts) > 0 && !s.answersLater() || s.Status == Queued && s.RunAt != nil
}

// runningSQL lists the running handlers, and the jobs that have reported progress while they are waiting for their answer.
const runningSQL = `(
	SELECT message_id, subject, consumer, worker, attempt, started_at, percent, note FROM jetbox.at_work
	UNION ALL
	SELECT message_id, subject, consumer, '', attempt, since, percent, note FROM jetbox.awaited WHERE percent IS NOT NULL OR note IS NOT NULL) r`

// statusSQL is the start of a query for the Status of jobs. The caller appends the function's arguments and the alias s.
const statusSQL = `
SELECT s.id, s.state, s.status, s.subject, s.consumer, ` + inspect.ResultSQL + `,
	s.declined, s.reason, s.errors, s.attempts, s.run_at, s.changed_at, s.waits_for, s.priority,
	(SELECT json_build_object('consumer', r.consumer, 'worker', r.worker, 'attempt', r.attempt, 'since', r.started_at, 'percent', r.percent, 'note', r.note)
		FROM ` + runningSQL + ` WHERE s.state = 'running' AND r.message_id = s.id ORDER BY r.started_at LIMIT 1) AS running,
	EXISTS (SELECT FROM jetbox.batch b WHERE b.message_id = s.id OFFSET 0) OR EXISTS (SELECT FROM jetbox.batch_member m WHERE m.message_id = s.id OFFSET 0) AS in_batch,
	(SELECT h.key FROM jetbox.held_job h WHERE s.state = 'retrying' AND h.message_id = s.id LIMIT 1) AS held_key
FROM jetbox.status_with_priority`

// ReadStatus returns the status of a message. The ID in the result differs from id if operator.RunNow has given the message a new
// one.
func ReadStatus(ctx context.Context, db database.DB, id uuid.UUID) (Status, error) {
	list, err := database.Collect[Status](ctx, db, "message: read status", statusSQL+`(ARRAY[$1::uuid]) s`, id)
	if err != nil {
		return Status{}, err
	}
	s := list[0]
	if s.InBatch {
		s.Kin, err = readBatches(ctx, db, s.ID)
	}
	return s, err
}

// WithoutPayloads returns s without its result if that is the payload of a next step.
func (s Status) WithoutPayloads(ctx context.Context, db database.DB) (Status, error) {
	if s.Status != Done || s.Result == nil {
		return s, nil
	}
	var isPayload bool
	if err := db.QueryRow(ctx, `SELECT jetbox.has_next_step($1, $2, $3)`, s.ID, s.Subject, s.Consumer).Scan(&isPayload); err != nil {
		return Status{}, fmt.Errorf("message: check for a next step: %w", err)
	}
	if isPayload {
		s.Result = nil
	}
	return s, nil
}

const endedSQL = `SELECT coalesce(json_object_agg(id, true), '{}') FROM jetbox.ended($1::uuid[]) AS e (id)`

// Ended returns which of the given messages have finished. It uses a single query, so it is efficient for many IDs.
func Ended(ctx context.Context, db database.DB, ids []uuid.UUID) (map[uuid.UUID]bool, error) {
	return database.Value[map[uuid.UUID]bool](ctx, db, "message: check for finished jobs", endedSQL, ids)
}

// Running describes the attempt that is in progress. It is recorded only for attempts that take more than a second.
type Running struct {
	Consumer string    `json:"consumer"`
	Worker   string    `json:"worker" doc:"Empty if the job is waiting for its answer"`
	Attempt  int       `json:"attempt"`
	Since    time.Time `json:"since"`
	Percent  *float32  `json:"percent,omitempty" doc:"The progress that the handler has reported"`
	Note     *string   `json:"note,omitempty" doc:"The handler's description of its current step"`
}

// Progress returns the progress that the handler has reported, such as "40 %, rendering page 12".
func (r Running) Progress() string {
	var parts []string
	if r.Percent != nil {
		parts = append(parts, strconv.FormatFloat(float64(*r.Percent), 'f', -1, 32)+" %")
	}
	if note := value(r.Note); note != "" {
		parts = append(parts, note)
	}
	return strings.Join(parts, ", ")
}

// AtWork is a running message.
type AtWork struct {
	ID      uuid.UUID `json:"id"`
	Subject string    `json:"subject"`
	Running
}

const atWorkSQL = `
SELECT message_id AS id, subject, consumer, worker, attempt, started_at AS since, percent, note FROM ` + runningSQL + `
ORDER BY started_at, message_id LIMIT $1`

// ListAtWork returns the messages that have been running for more than a second, longest first.
func ListAtWork(ctx context.Context, db database.Querier, limit int) ([]AtWork, error) {
	return database.Collect[AtWork](ctx, db, "message: list running jobs", atWorkSQL, limit)
}

// Awaited is a message whose handler has returned and that is awaiting an external answer.
type Awaited struct {
	ID       uuid.UUID `json:"id"`
	Subject  string    `json:"subject"`
	Consumer string    `json:"consumer"`
	Attempt  int       `json:"attempt"`
	Since    time.Time `json:"since"`
	Until    time.Time `json:"until"` // when the attempt times out
}

const awaitedSQL = `
SELECT message_id AS id, subject, consumer, attempt, since, until FROM jetbox.awaited WHERE NOT early ORDER BY until, message_id LIMIT $1`

// ListAwaited returns the messages that are awaiting an answer, earliest deadline first.
func ListAwaited(ctx context.Context, db database.Querier, limit int) ([]Awaited, error) {
	return database.Collect[Awaited](ctx, db, "message: list jobs awaiting an answer", awaitedSQL, limit)
}
