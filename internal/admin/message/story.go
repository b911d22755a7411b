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

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/admin/audit"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/deadletter"
	"github.com/jetboxhq/jetbox/outbox"
)

// The things that happen to a message, beside the states in which it ends and the actions of the audit.
const (
	inserted  = "inserted"
	held      = "held"
	turn      = "turn"
	published = "published"
	failed    = "failed"
	busy      = "busy"
)

// badges are those of the things that happen. Others are shown by their own names.
var badges = map[string]Badge{
	inserted:      {"Committed to the outbox", "good"},
	published:     {"Published to NATS", "good"},
	Done:          {"Done", "good"},
	Dead:          {"Became a dead letter", "bad"},
	Scheduled:     {"Is due", "next"},
	held:          {"Held back", "plain"},
	turn:          {"Got its turn", "good"},
	audit.Cancel:  {"Cancelled", "plain"},
	audit.Redrive: {"Sent out again", "plain"},
	audit.Discard: {"Discarded", "plain"},
}

// Moment is one thing that happened to a message.
type Moment struct {
	At      time.Time       `json:"at"`
	What    string          `json:"what"` // one of those above
	Text    string          `json:"text"`
	Attempt int             `json:"attempt,omitempty"`    // which one failed
	Result  json.RawMessage `json:"result,omitempty"`     // of the last one
	Other   *uuid.UUID      `json:"other,omitempty"`      // the message that it came from, led to or belongs to
	Log     string          `json:"log,omitempty" db:"-"` // what the handler wrote

	consumer string // that has run the message
}

// String is the moment's text for a terminal.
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
	return text
}

// Badge is that of the moment.
func (m Moment) Badge() Badge {
	if m.What == failed {
		return Badge{fmt.Sprintf("Attempt %d failed", m.Attempt), "bad"}
	}
	if b, ok := badges[m.What]; ok {
		return b
	}
	return Badge{strings.ToUpper(m.What[:1]) + m.What[1:], "plain"}
}

// ReadStory tells a message's life in order, as far as the tables remember it.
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
	return causal(story), addLogs(ctx, db, id, story)
}

const logsSQL = `SELECT consumer, attempt, written_at, log FROM jetbox.run_log WHERE message_id = $1`

// addLogs gives each log to the run that has written it: the last one of its consumer before the message was redriven.
func addLogs(ctx context.Context, db *pgx.Conn, id uuid.UUID, story []Moment) error {
	type run struct {
		Consumer  string
		Attempt   int
		WrittenAt time.Time
		Log       string
	}
	logs, err := database.Collect[run](ctx, db, "message: logs", logsSQL, id)
	for _, l := range logs {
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
	return err
}

// causal puts what a worker did behind the publishing that it needs: the relay may hear from the broker later.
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
			if !out && later > 0 {
				m = story[i+later]
				copy(story[i+1:], story[i:i+later])
				story[i], out = m, true
			}
		}
	}
	return story
}

// scheduledSQL is when the message will be enqueued, while that lies ahead.
const scheduledSQL = `
SELECT run_at AS at, 'scheduled' AS what, 'for this time on ' || subject AS text, 0 AS attempt, NULL::json AS result, NULL::uuid AS other
FROM jetbox.scheduled WHERE message_id = $1`

func fromSchedule(ctx context.Context, db *pgx.Conn, id uuid.UUID) ([]Moment, error) {
	return database.Collect[Moment](ctx, db, "message: scheduled", scheduledSQL, id)
}

func fromOutbox(ctx context.Context, db *pgx.Conn, id uuid.UUID) (list []Moment, err error) {
	rows, err := outbox.ReadTrace(ctx, db, id)
	for _, r := range rows {
		first := Moment{At: r.CreatedAt, What: inserted, Text: fmt.Sprintf("on %s as outbox row %d", r.Subject, r.OutboxID)}
		if r.Key != nil {
			first.Text += ", key " + *r.Key
		}
		if r.Turn {
			first.What = turn
		}
		list = append(list, first)
		switch {
		case r.Batch == nil:
		case r.Held:
			list = append(list, Moment{At: *r.PublishedAt, What: held, Text: "until its turn"})
		default:
			text := fmt.Sprintf("in batch %d", *r.Batch)
			if r.Stream != nil && r.StreamSeq != nil {
				text += fmt.Sprintf(" of stream %s, then at sequence %d", *r.Stream, *r.StreamSeq)
			}
			list = append(list, Moment{At: *r.PublishedAt, What: published, Text: text})
		}
	}
	return list, err
}

func fromInbox(ctx context.Context, db *pgx.Conn, id uuid.UUID) (list []Moment, err error) {
	runs, err := inbox.ReadHistory(ctx, db, id)
	for _, r := range runs {
		switch {
		case r.Error != "":
			list = append(list, failure(deadletter.Attempt{Attempt: r.Attempt, At: r.At, Error: r.Error}, r.Consumer))
		case r.Cancelled: // the audit tells it
		case r.Consumer == deadletter.Relay:
			what, text := endByRelay(r.Result)
			list = append(list, Moment{At: r.At, What: what, Text: text})
		default:
			list = append(list, Moment{At: r.At, What: Done, Text: "by " + r.Consumer, Result: r.Result, consumer: r.Consumer})
		}
	}
	return list, err
}

// past is what an action's details keep of a letter.
type past struct {
	Reason string               `json:"reason"`
	Errors []deadletter.Attempt `json:"errors"`
	DiedAt time.Time            `json:"died_at"`
}

func fromAudit(ctx context.Context, db *pgx.Conn, id uuid.UUID) (list []Moment, err error) {
	actions, err := audit.History(ctx, db, id)
	for _, a := range actions {
		var p past
		if json.Unmarshal(a.Details, &p) == nil && !p.DiedAt.IsZero() && a.Consumer != nil {
			list = append(list, died(p, *a.Consumer)...)
		}
		list = append(list, Moment{At: a.At, What: a.Action, Text: "by " + a.Actor})
	}
	return list, err
}

func fromLetters(ctx context.Context, db *pgx.Conn, id uuid.UUID) (list []Moment, err error) {
	letters, err := deadletter.Show(ctx, db, id)
	for _, l := range letters {
		list = append(list, died(past{l.Reason, l.Errors, l.DiedAt}, l.Consumer)...)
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
	first, _, _ := strings.Cut(e.Error, "\n")
	m := Moment{At: e.At, What: failed, Attempt: e.Attempt, Text: "by " + consumer + ": " + first, consumer: consumer}
	if e.Attempt == 0 { // it waits for a handler that is busy
		m.What = busy
	}
	return m
}
