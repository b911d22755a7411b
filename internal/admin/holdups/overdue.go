package holdups

import (
	"context"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/words"
)

// Overdue are messages of one subject that are at work for longer than such messages usually take, such as calls to a service that accepts
// connections and does not answer. They fail only at the handler's timeout.
type Overdue struct {
	Consumer, Subject string
	Messages          int64
	Age               time.Duration // of the first
	Example           uuid.UUID
	Usual             time.Duration // from the INSERT to the end; zero if that is not known, or others have ended since
}

// overdueSQL leaves out what is at work for so long that a history of some minutes cannot tell whether that is usual.
const overdueSQL = `
SELECT consumer, subject, count(*) AS messages, clock_timestamp() - min(started_at) AS age, (array_agg(message_id ORDER BY started_at))[1] AS example, interval '0' AS usual
FROM jetbox.at_work GROUP BY 1, 2
HAVING count(*) >= 2 AND min(started_at) BETWEEN clock_timestamp() - interval '10 minutes' AND clock_timestamp() - $1::interval
ORDER BY messages DESC LIMIT 3`

const usually = 9 // so many messages tell what is usual: earlier ones may have waited for a service that was away

// readUsual tells how long the last messages of the subjects took that have something at work for long. It reads only the end of the inbox.
func (f *Facts) readUsual(ctx context.Context, conn *pgx.Conn) error {
	if len(f.Overdue) == 0 {
		return nil
	}
	done, err := inbox.ReadRecent(ctx, conn, f.At.Add(-unseenEvery-f.Overdue[0].Age), sample)
	for i, o := range f.Overdue {
		var took []time.Duration
		since := false
		for _, d := range done {
			if d.Consumer != o.Consumer || d.Subject != o.Subject || d.Cancelled || d.MessageID.Version() != 7 || d.ProcessedAt.After(f.At) { // the clock was ahead
				continue
			}
			since = since || d.ProcessedAt.After(f.At.Add(-o.Age))
			if len(took) < usually { // the latest come first
				took = append(took, d.ProcessedAt.Sub(time.Unix(d.MessageID.Time().UnixTime())))
			}
		}
		if len(took) >= many && !since {
			slices.Sort(took)
			f.Overdue[i].Usual = max(took[len(took)/2], time.Millisecond)
		}
	}
	return err
}

// overdue finds subjects of which nothing ends, where no lock and no service that is away tells why.
func (f Facts) overdue() (list []Holdup) {
	for _, o := range f.Overdue {
		named := func(g Failing) bool {
			return away(g.Newest) && g.Consumer == o.Consumer && slices.Contains(g.Subjects, o.Subject)
		}
		if o.Usual == 0 || o.Age < 4*o.Usual || len(f.Locks) > 0 || slices.ContainsFunc(f.Failing, named) {
			continue
		}
		h := Holdup{
			Level: Slow, Check: HandlerSlow, Consumer: o.Consumer, Subject: o.Subject, Messages: o.Messages, Example: o.Example.String(),
			What: o.Subject + " takes longer than usual.",
			Why: words.Count(o.Messages, "message is", "messages are") + " at work, the first for " + words.Span(o.Age) + ", and none has ended since. The last ones took " +
				words.Span(o.Usual) + ".",
			Next: "See whether the service, the command or the query of the handler hangs. A shorter timeout in jetbox.yaml would end it sooner. See one of them", Command: "jetbox show " + o.Example.String(),
		}
		for _, c := range f.Consumers() {
			if left := c.Waiting + c.InHand - o.Messages - f.Retrying; c.Name == o.Consumer && left >= 10 {
				h.Why += " " + words.Number(left) + " other messages wait for the same worker."
			}
		}
		list = append(list, h)
	}
	return list
}
