// Package message says where a message is, to all who show one: the commands, the jobs API and the dashboard. A new
// state, or a new thing that can happen to a message or hold it up, has a line in each of these files:
//
//   - status.go: what state it is in, and what people call that
//   - next.go: what it waits for
//   - story.go: what happened to it
//   - kin.go: from which message it came, and to which it led
//   - list.go: the state of many messages, and the search for them
//   - tail.go: what happens to all of them, as it happens
//
// It changes nothing. Package operator does.
package message

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/deadletter"
)

// The states of a message.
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

// Status is what has become of a message.
type Status struct {
	ID        uuid.UUID            `json:"id" db:"id"`
	Status    string               `json:"status" enum:"queued,scheduled,sent,done,dead,cancelled,merged,expired,unknown" doc:"sent means that the message is in NATS and no worker has finished it yet; merged that another one with its unique_key takes its place; expired that its stream dropped it for its max_age; unknown that the job was accepted and nothing remembers it any more"`
	Subject   *string              `json:"subject,omitempty"`
	Consumer  *string              `json:"consumer,omitempty"`
	Result    json.RawMessage      `json:"result,omitempty" doc:"What the handler returned. Of a merged job: the ID of the other one, as merged_into"`
	Declined  bool                 `json:"declined,omitempty" doc:"The job is done, and its result is a no, such as a declined card"`
	Reason    *string              `json:"reason,omitempty" doc:"Why it is dead"`
	Errors    []deadletter.Attempt `json:"errors,omitempty" doc:"The attempts that failed, oldest first. Attempt 0 is none: the handler was busy"`
	Attempts  *int                 `json:"attempts,omitempty" doc:"How many attempts failed so far"`
	RunAt     *time.Time           `json:"run_at,omitempty" doc:"When the job is due, for the first time or again"`
	ChangedAt *time.Time           `json:"changed_at,omitempty"`
	WaitsFor  *string              `json:"-"` // Next has it
	Running   *Running             `json:"running,omitempty" doc:"Who works on it, once that takes more than a second"`
	InBatch   bool                 `json:"-"` // Kin says more
	Kin
	// Next needs a look at Postgres and NATS as a whole. Await makes it.
	Next *Next `json:"next,omitempty" db:"-" doc:"What the job waits for, and until when where that is known"`
}

// Badge is what people read for a state or a moment. Its tone is good, bad, warn, work, next or plain.
type Badge struct{ Title, Tone string }

// Badge is that of the message's state.
func (s Status) Badge() Badge {
	switch {
	case s.Running != nil:
		return Badge{"at work", "work"}
	case s.answersLater():
		return Badge{"waits for its answer", "work"}
	case (s.Status == Queued || s.Status == Sent) && value(s.Attempts) > 0:
		return Badge{"retrying", "warn"}
	case s.Status == Queued:
		return Badge{"in the outbox", "plain"}
	case s.Status == Sent:
		return Badge{"in the stream", "plain"}
	case s.Declined:
		return Badge{"declined", "plain"}
	case s.Status == Done:
		return Badge{"done", "good"}
	case s.Status == Dead:
		return Badge{"dead", "bad"}
	case s.Status == Expired:
		return Badge{"expired", "warn"}
	}
	return Badge{s.Status, "plain"}
}

// value is what p points to, or nothing.
func value[T any](p *T) (v T) {
	if p != nil {
		v = *p
	}
	return v
}

// Ended reports whether nothing more will happen to the message by itself.
func (s Status) Ended() bool {
	return slices.Contains([]string{Done, Dead, Cancelled, Merged, Expired}, s.Status)
}

// MergedInto is the message that takes the place of one that is merged.
func (s Status) MergedInto() string {
	if s.Status != Merged {
		return ""
	}
	return mergedInto(s.Result)
}

// endByRelay says how the relay has ended a message.
func endByRelay(result json.RawMessage) (what, text string) {
	if into := mergedInto(result); into != "" {
		return Merged, "into " + into
	}
	return Expired, "its stream has dropped it for its age"
}

func mergedInto(result json.RawMessage) string {
	var r struct {
		MergedInto string `json:"merged_into"`
	}
	_ = json.Unmarshal(result, &r) // a handler may return anything
	return r.MergedInto
}

// CanTry reports whether operator.TryNow can end what the message waits for.
func (s Status) CanTry() bool {
	return s.Status == Sent && value(s.Attempts) > 0 && !s.answersLater() || s.Status == Queued && s.RunAt != nil
}

// atWork begins a column with the first worker that is at work on a message. The message's ID and a bracket end it.
const atWork = `(SELECT (array_agg(json_build_object('consumer', consumer, 'worker', worker, 'attempt', attempt,
		'since', started_at, 'percent', percent, 'note', note) ORDER BY started_at))[1]
	FROM jetbox.at_work WHERE message_id = `

const statusSQL = `
SELECT s.*, s.status = 'done' AND EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = s.id AND i.consumer = s.consumer AND i.ended_as = 'declined') AS declined,
	CASE WHEN s.status IN ('queued', 'sent') THEN ` + atWork + `s.id) END AS running,
	EXISTS (SELECT FROM jetbox.batch b WHERE b.message_id = s.id) OR EXISTS (SELECT FROM jetbox.batch_member m WHERE m.message_id = s.id) AS in_batch
FROM jetbox.message_status($1) s`

// ReadStatus returns the status of a message. Its ID is another one if operator.RunNow has changed it.
func ReadStatus(ctx context.Context, db database.DB, id uuid.UUID) (Status, error) {
	list, err := database.Collect[Status](ctx, db, "message: status", statusSQL, id)
	if err != nil {
		return Status{}, err
	}
	s := list[0]
	if s.Attempts != nil && len(s.Errors) > 0 && s.Errors[0].Attempt == 0 && !s.Ended() {
		*s.Attempts-- // a busy handler's answer is none
	}
	if s.InBatch {
		s.Kin, err = readBatches(ctx, db, s.ID)
	}
	return s, err
}

const endedSQL = `SELECT jetbox.ended($1::uuid[])`

// Ended returns which of ids have ended, in one query that is cheap for many.
func Ended(ctx context.Context, db database.DB, ids []uuid.UUID) (map[uuid.UUID]bool, error) {
	ended := map[uuid.UUID]bool{}
	var id uuid.UUID
	rows, _ := db.Query(ctx, endedSQL, ids) // its error comes from the rows again
	_, err := pgx.ForEachRow(rows, []any{&id}, func() error { ended[id] = true; return nil })
	if err != nil {
		return nil, fmt.Errorf("message: ended: %w", err)
	}
	return ended, nil
}

// Running says who works on a message, once that takes more than a second.
type Running struct {
	Consumer string    `json:"consumer"`
	Worker   string    `json:"worker"`
	Attempt  int       `json:"attempt"`
	Since    time.Time `json:"since"`
	Percent  *float32  `json:"percent,omitempty" doc:"As the handler has said"`
	Note     *string   `json:"note,omitempty" doc:"What the handler does now"`
}

// Progress is what the handler says, in a few words: 40 %, rendering page 12.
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

// AtWork is a message that is at work.
type AtWork struct {
	ID      uuid.UUID `json:"id"`
	Subject string    `json:"subject"`
	Running
}

const atWorkSQL = `
SELECT message_id AS id, subject, consumer, worker, attempt, started_at AS since, percent, note FROM jetbox.at_work
ORDER BY started_at, message_id LIMIT $1`

// ListAtWork returns the messages that are at work for more than a second, the longest first.
func ListAtWork(ctx context.Context, db database.Querier, limit int) ([]AtWork, error) {
	return database.Collect[AtWork](ctx, db, "message: list what is at work", atWorkSQL, limit)
}

// Awaited is a message whose handler has ended, and that waits for its answer from outside.
type Awaited struct {
	ID       uuid.UUID `json:"id"`
	Subject  string    `json:"subject"`
	Consumer string    `json:"consumer"`
	Attempt  int       `json:"attempt"`
	Since    time.Time `json:"since"`
	Until    time.Time `json:"until"` // then the attempt has failed
}

const awaitedSQL = `
SELECT message_id AS id, subject, consumer, attempt, since, until FROM jetbox.awaited WHERE NOT early ORDER BY until, message_id LIMIT $1`

// ListAwaited returns the messages that wait for their answers. Those whose time ends first come first.
func ListAwaited(ctx context.Context, db database.Querier, limit int) ([]Awaited, error) {
	return database.Collect[Awaited](ctx, db, "message: list what waits for an answer", awaitedSQL, limit)
}
