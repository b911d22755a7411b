package message

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/audit"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
	"github.com/jetboxhq/jetbox/internal/tables/inspect"
)

// The events in a message's history, in addition to its final states and the actions in the audit log.
const (
	inserted  = "inserted"
	held      = "held"
	turn      = "turn"
	published = "published"
	failed    = "failed"
	busy      = "busy"
	lateError = "error"
)

// Expiry is the event at a message's expiry time. It may follow the message's end.
const Expiry = "expiry"

// FromEvent is the entry for the published event that created a message. Its Text is the event's subject, and Other is the event's ID.
const FromEvent = "from event"

// badges has the labels of events. An event without an entry is displayed by its name.
var badges = map[string]Badge{
	inserted:      {"Committed to the outbox", "good"},
	published:     {"Published to NATS", "good"},
	Done:          {"Done", "good"},
	Dead:          {"Became a dead letter", "bad"},
	lateError:     {"Failed after answering", "warn"},
	Scheduled:     {"Scheduled", "next"},
	Expiry:        {"Expiry time", "plain"},
	held:          {"Held back", "plain"},
	turn:          {"Received its turn", "good"},
	audit.Cancel:  {"Cancelled", "plain"},
	audit.Redrive: {"Redriven", "plain"},
	audit.Discard: {"Discarded", "plain"},
}

// Moment is one event in a message's history.
type Moment struct {
	At      time.Time       `json:"at"`
	What    string          `json:"what"` // the kind of event
	Text    string          `json:"text"`
	Attempt int             `json:"attempt,omitempty"`    // the number of the failed attempt
	Result  json.RawMessage `json:"result,omitempty"`     // the handler's result, if the message is done
	Other   *uuid.UUID      `json:"other,omitempty"`      // the related message, if any
	Log     string          `json:"log,omitempty" db:"-"` // the handler's log output

	OtherState string `json:"other_state,omitempty" db:"-"` // the state of Other, if it is a job of the same event
	Priority   int    `json:"priority,omitempty" db:"-"`    // the message's priority, which jetbox show adds to the first event

	consumer string // the consumer that ran the message
}

// String formats the event for a terminal.
func (m Moment) String() string {
	text := m.Text
	if m.Attempt > 0 {
		text = fmt.Sprintf("attempt %d %s", m.Attempt, text)
	}
	if m.Result != nil {
		text += ", result " + string(m.Result)
	}
	if m.Other != nil {
		text += " " + m.Other.String()
	}
	if m.OtherState != "" {
		text += ", " + m.OtherState
	}
	if m.Priority != 0 {
		text += fmt.Sprintf(", priority %d", m.Priority)
	}
	return text
}

// Badge returns the label for the event.
func (m Moment) Badge() Badge {
	if m.What == failed {
		return Badge{fmt.Sprintf("Attempt %d failed", m.Attempt), "bad"}
	}
	if b, ok := badges[m.What]; ok {
		return b
	}
	return Badge{strings.ToUpper(m.What[:1]) + m.What[1:], "plain"}
}

// OtherBadge returns the label for OtherState.
func (m Moment) OtherBadge() Badge { return Status{State: m.OtherState}.Badge() }

// ReadStory returns a message's history in chronological order, as far as it is still recorded.
func ReadStory(ctx context.Context, db *pgx.Conn, id uuid.UUID) (story []Moment, err error) {
	for _, read := range []func(context.Context, *pgx.Conn, uuid.UUID) ([]Moment, error){
		fromSchedule, fromOutbox, fromInbox, fromLetters, fromAudit,
	} {
		part, err := read(ctx, db, id)
		if err != nil {
			return nil, err
		}
		story = append(story, part...)
	}
	story = withOneCancellation(story)
	kin, err := ReadKin(ctx, db, id)
	if err != nil {
		return nil, err
	}
	byTime := func(a, b Moment) int { return a.At.Compare(b.At) }
	var began time.Time
	if len(story) > 0 {
		began = slices.MinFunc(story, byTime).At
	}
	story = append(kin.moments(began), story...)
	slices.SortStableFunc(story, byTime)
	return withLogs(ctx, db, id, withoutIdleTurns(causal(story)))
}

// withoutIdleTurns replaces each series of three or more turns with its last turn. A message that is waiting for a handler or a stream gets
// a new turn each time that jetbox checks whether the handler or stream exists.
func withoutIdleTurns(story []Moment) (list []Moment) {
	for len(story) > 0 {
		n, turns, last := 0, 0, 0
		for ; story[0].What == turn && n < len(story) && (story[n].What == turn || story[n].What == published); n++ {
			if story[n].What == turn {
				turns, last = turns+1, n
			}
		}
		first := 0
		if turns >= 3 {
			first = last
			story[last].Text += fmt.Sprintf(", after %d earlier turns", turns-1)
		}
		n = max(n, 1)
		list, story = append(list, story[first:n]...), story[n:]
	}
	return list
}

// inBulk is the history text for a bulk cancellation, which is recorded in the inbox but has no audit entry per message.
const inBulk = "together with other jobs"

// withOneCancellation removes duplicate cancellations from the story. The inbox records a cancellation once per consumer.
// All of those entries are dropped if the audit log also records the cancellation, and otherwise the first is kept.
func withOneCancellation(story []Moment) []Moment {
	known := slices.ContainsFunc(story, func(m Moment) bool { return m.What == audit.Discard || m.What == audit.Cancel && m.Text != inBulk })
	return slices.DeleteFunc(story, func(m Moment) (redundant bool) {
		if m.Text == inBulk {
			redundant, known = known, true
		}
		return redundant
	})
}

const logsSQL = `SELECT consumer, attempt, written_at, log, late_error FROM jetbox.run_log WHERE message_id = $1`

// withLogs attaches each log to the attempt that wrote it, which is the last matching attempt of its consumer before the next
// redrive. An error that followed a committed answer becomes an event of its own.
func withLogs(ctx context.Context, db *pgx.Conn, id uuid.UUID, story []Moment) ([]Moment, error) {
	type run struct {
		Consumer  string
		Attempt   int
		WrittenAt time.Time
		Log       string
		LateError string
	}
	logs, err := database.Collect[run](ctx, db, "message: read logs", logsSQL, id)
	for _, l := range logs {
		if l.LateError != "" {
			text := "by " + l.Consumer + " after the job's answer was committed, so the answer counts: " + l.LateError
			story = append(story, Moment{At: l.WrittenAt, What: lateError, Text: text, Log: l.Log})
			continue
		}
		runs := story
		if i := slices.IndexFunc(story, func(m Moment) bool { return m.What == audit.Redrive && m.At.After(l.WrittenAt) }); i >= 0 {
			runs = story[:i]
		}
		for i, m := range slices.Backward(runs) {
			if m.consumer == l.Consumer && (m.What == Done || m.What == failed && m.Attempt == l.Attempt) {
				story[i].Log = l.Log
				break
			}
		}
	}
	return story, err
}

// causal moves each publish event before the attempts that it caused. Timestamps can be out of order, because a worker may finish
// before the relay receives the broker's acknowledgement.
func causal(story []Moment) []Moment {
	out := false
	for i, m := range story {
		switch m.What {
		case inserted, turn:
			out = false
		case published:
			out = true
		case Done, failed:
			later := slices.IndexFunc(story[i:], func(m Moment) bool { return m.What == published })
			isNewRow := func(m Moment) bool { return m.What == inserted || m.What == turn }
			if !out && later > 0 && !slices.ContainsFunc(story[i:i+later], isNewRow) {
				m = story[i+later]
				copy(story[i+1:], story[i:i+later])
				story[i], out = m, true
			}
		}
	}
	return story
}

// scheduledSQL returns the time at which a scheduled message will be enqueued, a message's latest snooze, and its expiry time.
const scheduledSQL = `
SELECT run_at AS at, 'scheduled' AS what, 'to run at this time on ' || subject AS text, 0 AS attempt, NULL::json AS result, NULL::uuid AS other
FROM jetbox.scheduled WHERE message_id = $1
UNION ALL
SELECT failed_at, 'snoozed', 'by ' || consumer || coalesce(to_char(retry_at AT TIME ZONE 'UTC', '" until "YYYY-MM-DD HH24:MI:SS "UTC"'), '')
	|| '; to end the snooze early: jetbox retry ' || message_id, 0, NULL, NULL
FROM jetbox.failed_attempt WHERE message_id = $1 AND kind = 'snoozed'
UNION ALL
SELECT at, 'expiry', 'no attempt starts after this expiry time', 0, NULL, NULL FROM jetbox.expiry_time($1) AS at WHERE at IS NOT NULL`

func fromSchedule(ctx context.Context, db *pgx.Conn, id uuid.UUID) ([]Moment, error) {
	return database.Collect[Moment](ctx, db, "message: read the scheduled time", scheduledSQL, id)
}

// sourceSQL returns the stream from which a subscription imports a subject, or "" if there is no such subscription.
const sourceSQL = `SELECT coalesce(min(stream), '') FROM jetbox.subscription WHERE declared AND jetbox.matches($1, subjects)`

func fromOutbox(ctx context.Context, db *pgx.Conn, id uuid.UUID) (list []Moment, err error) {
	rows, err := inspect.ReadOutboxRows(ctx, db, id)
	if err != nil || len(rows) == 0 {
		return nil, err
	}
	var source string
	err = db.QueryRow(ctx, sourceSQL, rows[0].Subject).Scan(&source)
	for i, r := range rows {
		first := Moment{At: r.CreatedAt, What: inserted, Text: fmt.Sprintf("on %s as outbox row %d", r.Subject, r.OutboxID)}
		if r.Key != nil {
			first.Text += ", key " + *r.Key
		}
		if i == 0 && source != "" {
			first.Text += "; this subject is imported from stream " + source
		}
		if r.Turn {
			first.What = turn
		}
		list = append(list, first)
		switch {
		case r.Batch == nil:
		case r.Held:
			list = append(list, Moment{At: *r.PublishedAt, What: held, Text: "in Postgres until it may run"})
		case r.Reserved:
			list = append(list, Moment{At: *r.PublishedAt, What: held, Text: "in Postgres behind the backlog of its queue"})
		default:
			text := fmt.Sprintf("in batch %d", *r.Batch)
			if r.Stream != nil && r.StreamSeq != nil {
				text += fmt.Sprintf(" to stream %s, whose last sequence number was then %d", *r.Stream, *r.StreamSeq)
			}
			list = append(list, Moment{At: *r.PublishedAt, What: published, Text: text})
		}
	}
	return list, err
}

func fromInbox(ctx context.Context, db *pgx.Conn, id uuid.UUID) (list []Moment, err error) {
	runs, err := inspect.ReadInboxEvents(ctx, db, id)
	for _, r := range runs {
		switch {
		case r.Error != "":
			list = append(list, failure(deadletter.Attempt{Attempt: r.Attempt, At: r.At, Error: r.Error, Kind: r.Kind}, r.Consumer))
		case r.Cancelled:
			list = append(list, Moment{At: r.At, What: audit.Cancel, Text: inBulk})
		case r.Consumer == deadletter.Relay:
			what, text := endByRelay(r.Result)
			list = append(list, Moment{At: r.At, What: what, Text: text})
		case r.Expired:
			list = append(list, Moment{At: r.At, What: Expired, Text: "for " + r.Consumer + ": " + tooLate})
		default:
			list = append(list, Moment{At: r.At, What: Done, Text: "by " + r.Consumer, Result: r.Result, consumer: r.Consumer})
		}
	}
	return list, err
}

// past is the part of a dead letter that is preserved in the details of an audit entry.
type past struct {
	Reason string               `json:"reason"`
	Errors []deadletter.Attempt `json:"errors"`
	DiedAt time.Time            `json:"died_at"`

	PayloadChanged bool `json:"payload_changed"`
}

func fromAudit(ctx context.Context, db *pgx.Conn, id uuid.UUID) (list []Moment, err error) {
	actions, err := audit.History(ctx, db, id)
	for _, a := range actions {
		var p past
		if json.Unmarshal(a.Details, &p) == nil && !p.DiedAt.IsZero() && a.Consumer != nil {
			list = append(list, died(p, *a.Consumer)...)
		}
		text := "by " + a.Actor
		if p.PayloadChanged {
			text += ", with a corrected payload"
		}
		list = append(list, Moment{At: a.At, What: a.Action, Text: text})
	}
	return list, err
}

func fromLetters(ctx context.Context, db *pgx.Conn, id uuid.UUID) (list []Moment, err error) {
	letters, err := deadletter.Show(ctx, db, id)
	for _, l := range letters {
		list = append(list, died(past{Reason: l.Reason, Errors: l.Errors, DiedAt: l.DiedAt}, l.Consumer)...)
	}
	return list, err
}

func died(p past, consumer string) (list []Moment) {
	for _, e := range p.Errors {
		list = append(list, failure(e, consumer))
	}
	return append(list, Moment{At: p.DiedAt, What: Dead, Text: "for " + consumer + ": " + p.Reason})
}

func failure(e deadletter.Attempt, consumer string) Moment {
	first, rest, _ := strings.Cut(e.Error, "\n")
	if rest != "" && strings.HasPrefix(first, "http ") { // the remaining lines are the endpoint's response
		first += ": " + strings.Join(strings.Fields(rest), " ")
	}
	if e.Kind == deadletter.Blocked {
		first = "deferred without a call, because an earlier call failed with: " + first
	}
	m := Moment{At: e.At, What: failed, Attempt: e.Attempt, Text: "by " + consumer + ": " + first, consumer: consumer}
	if e.Attempt == 0 { // a deferral has no attempt number, and older dead letters do not record its kind
		m.What = busy
	}
	return m
}
