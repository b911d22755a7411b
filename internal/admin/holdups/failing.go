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

// Failing are messages that wait for another attempt after the same error, or because the same service is away.
type Failing struct {
	Consumer string
	Subjects []string
	Error    string    // its first line, without numbers that differ, or the service
	Newest   string    // that of the last one, as it is
	Since    time.Time // the first failure that is known
	Last     time.Time
	Messages int64
	Until    *time.Time // when the last of them is tried again, if that is known
	Waits    bool       // for the handler: no attempt counts
	Example  uuid.UUID
	Done     succeeded // messages of the same subjects since Last
}

// succeeded counts messages that were done.
type succeeded struct {
	Messages int64
	First    time.Time
}

// failingSQL groups the latest error of each message that will be tried again. Of one
// that never came back the row stays behind, and says nothing after a while. What the inbox knows
// was cancelled, or has expired. A few examples tell of which subjects the messages are, which only the outbox knows, and since
// when they fail. An endpoint that is away is one reason, whatever the network and its proxy say.
//
// It compares the errors of the newest 2,000 attempts, which takes 0.1 s. With 20,000 it was a second, and whoever asked gave up on a busy
// machine.
const failingSQL = `
WITH recent AS (
	SELECT * FROM (SELECT * FROM jetbox.failed_attempt WHERE coalesce(retry_at, failed_at) > now() - interval '10 minutes' LIMIT 50000) f
	ORDER BY failed_at DESC LIMIT 2000
), latest AS (
	SELECT DISTINCT ON (message_id, consumer) message_id, consumer, left(split_part(error, E'\n', 1), 200) AS error, retry_at, attempt, failed_at,
		min(failed_at) OVER (PARTITION BY message_id, consumer) AS first_at
	FROM recent r WHERE NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = r.message_id
		AND (i.consumer IN (r.consumer, '$relay') OR r.consumer IN (SELECT c.name FROM jetbox.consumer c WHERE c.queue)) OFFSET 0)
	ORDER BY message_id, consumer, failed_at DESC
), grouped AS (
	SELECT consumer, CASE WHEN error ~ $1 THEN substring(error FROM 'http (\S+): ') ELSE ` + PlainError + ` END AS reason,
		(array_agg(error ORDER BY failed_at DESC))[1] AS newest, min(first_at) AS since, max(failed_at) AS last,
		count(*) AS messages, max(retry_at) AS until, bool_and(attempt = 0) AS waits, (array_agg(message_id ORDER BY right(message_id::text, 12)))[:8] AS examples
	FROM latest GROUP BY 1, 2
)
SELECT (SELECT count(*) FROM latest), (SELECT count(*) = 2000 FROM recent), g.consumer,
	ARRAY (SELECT DISTINCT s.subject FROM unnest(g.examples) AS e (id), jetbox.message_status(e.id) s WHERE s.subject IS NOT NULL ORDER BY 1) AS subjects,
	g.reason, g.newest, least(g.since, (SELECT min(f.failed_at) FROM jetbox.failed_attempt f WHERE f.message_id = ANY (g.examples) AND f.consumer = g.consumer)),
	g.last, g.messages, g.until, g.waits, g.examples[1]
FROM (SELECT * FROM grouped ORDER BY messages DESC LIMIT 3) g`

// PlainError is an expression in SQL: the column error without the numbers, times and IDs that differ from message to message. An SQLSTATE stays.
const PlainError = `regexp_replace(error, '[0-9a-f]{8}-[0-9a-f-]{27}|[0-9]{4}-[0-9]{2}-[0-9]{2}[T ][0-9:.]+Z?|(?<!SQLSTATE )\m[0-9]{4,}\M', 'N', 'g')`

func (f *Facts) scanFailing(rows pgx.Rows) error {
	var g Failing
	_, err := pgx.ForEachRow(rows, []any{&f.Retrying, &f.MoreRetrying, &g.Consumer, &g.Subjects, &g.Error, &g.Newest, &g.Since, &g.Last, &g.Messages, &g.Until, &g.Waits, &g.Example}, func() error {
		f.Failing = append(f.Failing, g)
		return nil
	})
	return err
}

// LongWait is more than the time after which a busy handler is tried again. Messages that wait for longer follow once it has done another one.
const LongWait = 5 * time.Minute

const (
	calm   = 3 * time.Second // without a failure: else an endpoint that fails now and then would come and go
	sample = 500             // messages that were done are looked at
)

// readSucceeded counts, for each group of failing messages, those of the same subjects that a worker has processed since the last failure. It
// reads only the end of the inbox, and only while something fails.
func (f *Facts) readSucceeded(ctx context.Context, conn *pgx.Conn) error {
	quiet := func(g Failing) bool { return f.At.Sub(g.Last) >= calm }
	since := f.At
	for _, g := range f.Failing {
		if quiet(g) && g.Last.Before(since) {
			since = g.Last
		}
	}
	if since.Equal(f.At) {
		return nil
	}
	done, err := inbox.ReadRecent(ctx, conn, since, sample)
	for i, g := range f.Failing {
		for _, d := range done {
			if quiet(g) && d.Consumer == g.Consumer && slices.Contains(g.Subjects, d.Subject) && d.ProcessedAt.After(g.Last) && !d.ProcessedAt.After(f.At) && !d.Cancelled {
				f.Failing[i].Done.Messages++
				f.Failing[i].Done.First = d.ProcessedAt // the latest come first
			}
		}
	}
	return err
}

// failures finds errors that several messages have in common, and errors that a single message keeps getting.
func (f Facts) failures() (list []Holdup) {
	for _, g := range f.Failing {
		if g.Messages < many && !away(g.Newest) && f.lasts(g) < lasting {
			continue
		}
		h := f.failure(g)
		if (away(g.Newest) || g.Waits) && g.Done.Messages > 0 {
			h = f.recovery(g)
		}
		h.Level, h.Consumer, h.Messages, h.Error, h.Example = Slow, g.Consumer, g.Messages, g.Error, g.Example.String()
		if len(g.Subjects) == 1 {
			h.Subject = g.Subjects[0]
		}
		list = append(list, h)
	}
	return list
}

// lasts returns for how long a message has failed. Of one that waits for its handler only the last answer is on record, but its ID tells when it came.
func (f Facts) lasts(g Failing) time.Duration {
	if g.Waits && g.Example.Version() == 7 {
		return f.At.Sub(time.Unix(g.Example.Time().UnixTime()))
	}
	return f.At.Sub(g.Since)
}

// failure says what the messages of a group wait for.
func (f Facts) failure(g Failing) Holdup {
	again := " and will be tried again"
	switch {
	case g.Until == nil || !g.Until.After(f.At):
	case g.Waits && g.Messages > 1 && g.Until.Sub(f.At) > LongWait:
		again += ", all of them as soon as one is done"
	default:
		again += " within " + words.Span(g.Until.Sub(f.At))
	}
	subjects := words.Subjects(g.Subjects, "A subject")
	messages := choose(f.MoreRetrying, "At least ", "") + words.Count(g.Messages, "message", "messages")
	h := Holdup{
		Check: OneError, What: subjects + choose(len(g.Subjects) > 1, " fail", " fails") + " for one reason.",
		Why:  messages + " got “" + g.Newest + "”" + again + ".",
		Next: remedy(g.Newest) + choose(g.Messages == 1, ". It then goes on by itself. See it", ". They then go on by themselves. See one of them"), Command: "jetbox show " + g.Example.String(),
	}
	if what := service(g.Newest); what != "" {
		h.What = what
		h.Why = messages + " of " + subjects + choose(g.Messages == 1, " waits", " wait") + " for it, the first for " + words.Span(f.At.Sub(g.Since)) + "," + again + ". The error: " + g.Newest + "."
	}
	if g.Waits {
		h.Check, h.What = HandlerWaits, subjects+choose(len(g.Subjects) > 1, " wait for their handler.", " waits for its handler.")
		h.Why += " No attempt counts."
	} else if g.Done.Messages > 0 {
		h.Why += " Others of " + subjects + " have been done since."
	}
	return h
}

// recovery says that what was wrong with a group is over, and when its messages will have followed.
func (f Facts) recovery(g Failing) Holdup {
	subjects := words.Subjects(g.Subjects, "A subject")
	h := Holdup{
		Check: OneError, What: subjects + choose(len(g.Subjects) > 1, " work", " works") + " again.", Why: "The other message follows",
		Next: "Nothing has to be done. To try " + choose(g.Messages == 1, "it", "them") + " at once", Command: "jetbox retry --error " + words.Quoted(g.Error),
	}
	if host := called(g.Newest); host != "" {
		h.What = host + " works again."
	}
	if g.Waits {
		h.Check = HandlerWaits
	}
	if g.Messages > 1 {
		h.Why = choose(f.MoreRetrying, "At least "+words.Number(g.Messages)+" other", "The other "+words.Number(g.Messages)) + " messages follow"
	}
	if left := f.follows(g); left > 0 {
		h.Why += " within " + words.Span(left) + "."
	} else {
		h.Why += ", each at its next attempt."
	}
	return h
}

// follows returns after what time all messages of a group will have been done at the latest, or zero if that is not known. In the worst case they
// are all due at g.Until, and the consumer then processes them one after another. Its rate is at least that at which it has processed
// such messages since the last failure. If other messages wait for the consumer, no time can be given.
func (f Facts) follows(g Failing) time.Duration {
	queues := slices.ContainsFunc(f.Consumers(), func(c Consumer) bool { return c.Name == g.Consumer && c.Waiting > 0 })
	if f.NATS != "" || queues || g.Until == nil || !g.Until.After(f.At) {
		return 0
	}
	each := f.At.Sub(g.Done.First) / time.Duration(g.Done.Messages)
	return (g.Until.Sub(f.At) + time.Duration(g.Messages)*each).Truncate(time.Second) + time.Second
}
