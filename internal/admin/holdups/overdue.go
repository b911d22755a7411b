package holdups

import (
	"context"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/inspect"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/words"
)

// Overdue describes messages on one subject that have been running for longer than usual, such as calls to a service that accepts
// connections but never responds. Such calls fail only when the handler times out.
type Overdue struct {
	Consumer, Subject string
	Messages          int64
	Age               time.Duration // how long the oldest of the messages has been running
	Example           uuid.UUID
	Usual             time.Duration // the usual time from INSERT to completion; zero if unknown, or if other messages have finished meanwhile
	Idle              bool          `db:"-"` // the consumer has not finished any message since the oldest of these started
}

// overdueSQL finds long-running messages. It ignores those that have been running for over ten minutes, because a few minutes
// of history cannot show whether such a duration is unusual.
const overdueSQL = `
SELECT consumer, subject, count(*) AS messages, clock_timestamp() - min(started_at) AS age, (array_agg(message_id ORDER BY started_at))[1] AS example, interval '0' AS usual
FROM jetbox.at_work GROUP BY 1, 2
HAVING count(*) >= 2 AND min(started_at) BETWEEN clock_timestamp() - interval '10 minutes' AND clock_timestamp() - $1::interval
ORDER BY messages DESC LIMIT 3`

const usually = 9 // the number of recent messages that determine the usual duration; older ones may have been delayed by an outage

// readUsual determines the usual duration for each subject with long-running messages. It reads only the newest rows of the inbox.
func (f *Facts) readUsual(ctx context.Context, conn *pgx.Conn) error {
	if len(f.Overdue) == 0 {
		return nil
	}
	done, err := inspect.ReadRecent(ctx, conn, f.At.Add(-unseenEvery-f.Overdue[0].Age), sample)
	for i, o := range f.Overdue {
		var took []time.Duration
		since := false
		for _, d := range done {
			// Rows with a timestamp in the future are skipped too, because they were written while the clock was ahead.
			if d.Consumer != o.Consumer || d.Subject != o.Subject || d.Cancelled || d.MessageID.Version() != 7 || d.ProcessedAt.After(f.At) {
				continue
			}
			since = since || d.ProcessedAt.After(f.At.Add(-o.Age))
			if len(took) < usually { // the rows are sorted newest first
				took = append(took, d.ProcessedAt.Sub(time.Unix(d.MessageID.Time().UnixTime())))
			}
		}
		f.Overdue[i].Idle = !slices.ContainsFunc(done, func(d inspect.Processed) bool {
			return d.Consumer == o.Consumer && d.ProcessedAt.After(f.At.Add(-o.Age))
		})
		if len(took) >= many && !since {
			slices.Sort(took)
			f.Overdue[i].Usual = max(took[len(took)/2], time.Millisecond)
		}
	}
	return err
}

// overdue reports subjects on which no message is finishing, unless a lock or an unavailable service explains that.
func (f Facts) overdue() (list []Holdup) {
	for _, o := range f.Overdue {
		named := func(g Failing) bool {
			return away(g.Newest) && g.Consumer == o.Consumer && slices.Contains(g.Subjects, o.Subject)
		}
		if len(f.Locks) > 0 || slices.ContainsFunc(f.Failing, named) {
			continue
		}
		if o.Usual == 0 || o.Age < 4*o.Usual {
			list = append(list, f.blocking(o)...)
			continue
		}
		h := Holdup{
			Level: Slow, Check: HandlerSlow, Consumer: o.Consumer, Subject: o.Subject, Messages: o.Messages, Example: o.Example.String(),
			What: o.Subject + " is taking longer than usual.",
			Why: words.Count(o.Messages, "message has", "messages have") + " been running for up to " + words.Span(o.Age) + ", and none has finished in that time. Recent messages took " +
				words.Span(o.Usual) + " from INSERT to completion.",
			Next: "Check whether the handler is hanging, and consider a shorter timeout in jetbox.yaml. Inspect an example", Command: "jetbox show " + o.Example.String(),
		}
		for _, c := range f.Consumers() {
			if left := c.Waiting + c.InHand - o.Messages - f.Retrying; c.Name == o.Consumer && left >= 10 {
				h.Why += " " + words.Number(left) + " other messages are waiting for the same worker."
			}
		}
		list = append(list, h)
	}
	return list
}

// blocking reports long-running messages that keep the messages of other subjects from starting.
func (f Facts) blocking(o Overdue) []Holdup {
	waiting, enough := -f.Retrying, int64(10)
	for _, s := range f.Streams {
		for _, c := range s.Consumers {
			if c.Name == o.Consumer && !c.Asks { // no worker is requesting messages, so all of them are at capacity
				enough = 1
			}
			for subject, n := range s.BySubject {
				isRunning := slices.ContainsFunc(f.Overdue, func(other Overdue) bool { return other.Subject == subject })
				if c.Name == o.Consumer && !isRunning && streams.FiltersTake(c.Subjects, subject) {
					waiting += n
				}
			}
		}
	}
	if !o.Idle || o.Age < time.Minute || waiting < enough {
		return nil
	}
	return []Holdup{{
		Level: Slow, Check: HandlerSlow, Consumer: o.Consumer, Subject: o.Subject, Messages: waiting, Example: o.Example.String(),
		What: "Messages of other subjects are waiting behind " + o.Subject + ".",
		Why: words.Count(o.Messages, "message has", "messages have") + " been running for up to " + words.Span(o.Age) + ", and the worker has not finished any message in that time. " +
			words.Count(waiting, "message of another subject is", "messages of other subjects are") + " waiting for this worker.",
		Next: "Check whether the handler is hanging. If it is only slow, give it its own queue. Inspect an example", Command: "jetbox show " + o.Example.String(),
	}}
}
