package message

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
	"github.com/jetboxhq/jetbox/internal/tables/inspect"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Skipped is the value of Passing.What for an entry that stands for omitted events, when there are too many to show.
const Skipped = "skipped"

// Passing is an event that a Tail reports, such as a message being published or finished.
type Passing struct {
	At       time.Time  `json:"at"`
	What     string     `json:"what"`
	ID       *uuid.UUID `json:"id,omitempty"`
	Subject  string     `json:"subject,omitempty"`
	Consumer string     `json:"consumer,omitempty"`
	Text     string     `json:"text,omitempty"`
}

// Tail follows messages live, as the relay publishes them and as consumers finish them. It reads only the newest ledger
// rows, the last pages of the inbox and the latest dead letters, and takes no locks that block other sessions.
type Tail struct {
	conn    *pgx.Conn
	subject string // a subject pattern; empty matches all subjects
	place   inspect.Place
	since   time.Time
	seen    map[end]time.Time
}

// end identifies a finished message and the consumer that finished it.
type end struct {
	id       uuid.UUID
	consumer string
}

const (
	late     = 5 * time.Second        // the longest expected delay between a row's timestamp and its commit
	recorded = 100 * time.Millisecond // how long to wait for the ledger to record that a message was published
	tailRows = 2000                   // the maximum number of inbox rows, and of dead letters, that one poll reads
)

// NewTail returns a Tail that reports events from now on. The subject may contain wildcards, and an empty subject matches
// all messages.
func NewTail(ctx context.Context, conn *pgx.Conn, subject string) (*Tail, error) {
	now, err := database.Clock(ctx, conn)
	if err != nil {
		return nil, err
	}
	place, err := inspect.LastBatches(ctx, conn)
	if err != nil {
		return nil, err
	}
	t := &Tail{conn: conn, subject: subject, place: place, since: now, seen: map[end]time.Time{}}
	_, err = t.ended(ctx) // mark the messages that finished in the last few seconds as already seen
	return t, err
}

// Next returns the events since the previous call, in chronological order.
func (t *Tail) Next(ctx context.Context) ([]Passing, error) {
	ended, err := t.ended(ctx)
	if err != nil {
		return nil, err
	}
	wait.Sleep(ctx, recorded)
	list, err := t.sent(ctx)
	if err != nil {
		return nil, err
	}
	list = slices.DeleteFunc(append(list, ended...), func(p Passing) bool {
		return p.What != Skipped && t.subject != "" && !wildcard.Covers(t.subject, p.Subject)
	})
	slices.SortStableFunc(list, func(a, b Passing) int { return a.At.Compare(b.At) })
	return list, nil
}

func (t *Tail) sent(ctx context.Context) (list []Passing, err error) {
	rows, last, skipped, err := inspect.ReadSent(ctx, t.conn, t.place)
	if err != nil {
		return nil, err
	}
	t.place = last
	if skipped > 0 {
		at := t.since
		if len(rows) > 0 {
			at = rows[0].PublishedAt
		}
		list = append(list, Passing{At: at, What: Skipped, Text: fmt.Sprintf("%d earlier jobs were published (too many to show)", skipped)})
	}
	for _, r := range rows {
		list = append(list, Passing{At: r.PublishedAt, What: Sent, ID: &r.MessageID, Subject: r.Subject, Text: fmt.Sprintf("batch %d", r.Batch)})
	}
	return list, nil
}

// ended returns the messages that have finished since the previous poll. It rereads the last few seconds, because a row
// may be committed after rows with later timestamps.
func (t *Tail) ended(ctx context.Context) ([]Passing, error) {
	after := t.since.Add(-late)
	done, err := inspect.ReadRecent(ctx, t.conn, after, tailRows)
	if err != nil {
		return nil, err
	}
	letters, err := deadletter.List(ctx, t.conn, deadletter.Filter{}, nil, tailRows)
	if err != nil {
		return nil, err
	}
	var list []Passing
	for _, r := range done {
		p := Passing{At: r.ProcessedAt, What: Done, ID: &r.MessageID, Subject: r.Subject, Consumer: r.Consumer, Text: string(r.Result)}
		switch {
		case r.Cancelled:
			p.What = Cancelled
		case r.Consumer == deadletter.Relay:
			p.What, p.Text = endByRelay(r.Result)
		case r.Expired:
			p.What, p.Text = Expired, tooLate
		}
		list = append(list, p)
	}
	for _, l := range letters {
		if l.DiedAt.After(after) {
			list = append(list, Passing{At: l.DiedAt, What: Dead, ID: &l.MessageID, Subject: l.Subject, Consumer: l.Consumer, Text: l.Reason})
		}
	}
	fresh := t.unseen(list)
	if len(done) == tailRows && len(fresh) == len(list) {
		fresh = append(fresh, Passing{At: done[tailRows-1].ProcessedAt, What: Skipped, Text: "more jobs finished (too many to show)"})
	}
	return fresh, nil
}

// unseen returns the events in list that no earlier poll has reported. It also removes the entries from t.seen that are
// too old to be read again.
func (t *Tail) unseen(list []Passing) (fresh []Passing) {
	for _, p := range list {
		k := end{*p.ID, p.Consumer}
		if at, known := t.seen[k]; known && at.Equal(p.At) {
			continue
		}
		t.seen[k] = p.At
		fresh = append(fresh, p)
		if p.At.After(t.since) {
			t.since = p.At
		}
	}
	maps.DeleteFunc(t.seen, func(_ end, at time.Time) bool { return at.Before(t.since.Add(-late)) })
	return fresh
}
