package holdups

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/deadletter"
	"github.com/jetboxhq/jetbox/internal/inspect"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/words"
)

// Failing is a group of messages that are waiting for a retry after the same error, or because the same service is unavailable.
type Failing struct {
	Consumer string
	Subjects []string
	Error    string    // the error's first line without variable numbers, or the name of the service
	Newest   string    // the most recent error, verbatim
	Mixed    bool      // the messages have failed with different errors
	Response string    // the endpoint's response in the most recent attempt
	Since    time.Time // the time of the first recorded failure
	Last     time.Time
	Uncalled bool // Last is when a message was deferred without calling the handler; the last call failed much earlier
	Messages int64
	Until    *time.Time // the latest retry time in the group, if known
	Waits    bool       // whether the handler has responded that it is busy, which does not count as an attempt
	Keys     []string   // the keys for which the handler is busy, if it is not busy for all messages
	OnlyKeys bool       // every message of the group has one of Keys
	Example  uuid.UUID
	Done     succeeded // the messages on the same subjects that have succeeded since Last
}

// succeeded counts messages that were processed successfully.
type succeeded struct {
	Messages int64
	First    time.Time
}

// failingSQL groups the messages that are waiting for a retry by their subject and their latest error. It ignores stale rows of messages
// that were never redelivered, messages that have finished, and messages whose next attempt is waiting for an answer.
// The time of the first failure is taken from a few example messages per group. So is the subject if it was not recorded, because
// the outbox is slow to search. All errors about an unavailable endpoint count as the same error, whatever the network or proxy
// error is.
//
// On a work queue, a message can move to another consumer while its earlier attempts stay recorded under the old consumer. The
// query therefore treats all consumers of work queues as a single reader, whose name is the empty string.
//
// It examines the newest 2,000 attempts, which takes 0.1 s. With 20,000 it took a second, and callers timed out on a busy machine.
const failingSQL = `
WITH recent AS (
	SELECT message_id, consumer, attempt, failed_at, retry_at, busy_key, job_subject AS subject, ` + CallError + ` AS error, error <> ` + CallError + ` AS uncalled,
		CASE WHEN consumer IN (SELECT c.name FROM jetbox.consumer c WHERE c.queue) THEN '' ELSE consumer END AS reader
	FROM (SELECT * FROM jetbox.failure WHERE coalesce(retry_at, failed_at) > now() - interval '10 minutes' LIMIT 50000) f
	ORDER BY failed_at DESC LIMIT 2000
), latest AS (
	SELECT DISTINCT ON (message_id, reader) message_id, consumer, jetbox.shorten(split_part(error, E'\n', 1), 200) AS error, error AS whole, retry_at, attempt, failed_at, busy_key, subject,
		uncalled, min(failed_at) OVER (PARTITION BY message_id, reader) AS first_at
	FROM recent r
	WHERE NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = r.message_id AND (r.reader IN ('', i.consumer) OR i.consumer = '$relay') OFFSET 0)
		AND NOT EXISTS (SELECT FROM jetbox.dead_letter d WHERE d.message_id = r.message_id AND r.reader IN ('', d.consumer) OFFSET 0)
		-- A running retry is reported only after a timeout or a lock wait, because it is then likely to be hanging too.
		AND (r.retry_at > now() OR r.error ~* 'timeout|deadline exceeded|for a lock' OR r.message_id NOT IN (SELECT w.message_id FROM jetbox.at_work w))
		AND NOT EXISTS (SELECT FROM jetbox.held_job h WHERE h.place = 'awaited' AND h.message_id = r.message_id OFFSET 0)
	ORDER BY message_id, reader, failed_at DESC
), grouped AS (
	SELECT consumer, CASE WHEN error ~ $1 THEN substring(error FROM 'http (\S+): ') ELSE ` + PlainError + ` END AS reason, subject,
		(array_agg(error ORDER BY failed_at DESC))[1] AS newest, (array_agg(whole ORDER BY failed_at DESC))[1] AS whole, min(first_at) AS since, max(failed_at) AS last,
		count(*) AS messages, max(retry_at) AS until, bool_and(attempt = 0) AS waits, (array_agg(message_id ORDER BY right(message_id::text, 12)))[:8] AS examples,
		array_remove(array_agg(DISTINCT busy_key), NULL) AS keys, bool_and(busy_key IS NOT NULL) AS only_keys, count(DISTINCT ` + PlainError + `) > 1 AS mixed,
		coalesce(max(failed_at) FILTER (WHERE NOT uncalled) < max(failed_at) - interval '10 seconds', true) AS uncalled
	FROM latest GROUP BY 1, 2, 3
)
SELECT (SELECT count(*) FROM latest), (SELECT count(*) = 2000 FROM recent), g.consumer,
	CASE WHEN g.subject IS NOT NULL THEN ARRAY[g.subject] ELSE
		ARRAY (SELECT DISTINCT s.subject FROM unnest(g.examples) AS e (id), jetbox.message_status(e.id) s WHERE s.subject IS NOT NULL ORDER BY 1) END AS subjects,
	g.reason, g.newest, least(g.since, (SELECT min(f.failed_at) FROM jetbox.failed_attempt f WHERE f.message_id = ANY (g.examples) AND f.consumer = g.consumer)),
	g.last, g.messages, g.until, g.waits, g.keys, g.only_keys, g.mixed, g.uncalled, g.examples[1], ` + deadletter.ResponseSQL + `g.whole` + deadletter.ResponseEnd + `
FROM grouped g ORDER BY g.messages DESC`

// CallError is an SQL expression that returns the error column with the prefix deadletter.NotCalled removed.
const CallError = `regexp_replace(error, '^` + deadletter.NotCalled + `', '')`

// PlainError is an SQL expression that normalizes the error column by replacing the numbers, timestamps and IDs that vary between
// messages. It preserves SQLSTATE codes and the addresses of endpoints.
const PlainError = `regexp_replace(error, '[0-9a-f]{8}-[0-9a-f-]{27}|[0-9]{4}-[0-9]{2}-[0-9]{2}[T ][0-9:.]+Z?|(?<!SQLSTATE |^http \S+)\m[0-9]{4,}\M', 'N', 'g')`

// HasError is an SQL condition that is true if the error column contains the argument @reason, either literally or in the normalized form
// that jetbox status shows. It also accepts N in place of a port number, because earlier releases printed ports that way.
const HasError = `(` + deadletter.ErrorSQL + ` OR (
	SELECT strpos(plain, @reason) > 0 OR strpos(regexp_replace(plain, '(?<!SQLSTATE )\m[0-9]{4,}\M', 'N', 'g'), @reason) > 0
	FROM (SELECT ` + PlainError + ` AS plain FROM (SELECT jetbox.shorten(split_part(error, E'\n', 1), 200) AS error) line OFFSET 0) normalized))`

func (f *Facts) scanFailing(rows pgx.Rows) error {
	var g Failing
	_, err := pgx.ForEachRow(rows, []any{&f.Retrying, &f.MoreRetrying, &g.Consumer, &g.Subjects, &g.Error, &g.Newest, &g.Since, &g.Last, &g.Messages, &g.Until, &g.Waits, &g.Keys, &g.OnlyKeys, &g.Mixed, &g.Uncalled, &g.Example, &g.Response}, func() error {
		f.Failing = append(f.Failing, g)
		return nil
	})
	return err
}

// LongWait is the retry delay above which a message is expected to run earlier than scheduled. A busy handler is probed more
// often than this, and the waiting messages are retried as soon as it completes any message.
const LongWait = 5 * time.Minute

const (
	calm   = 3 * time.Second // the failure-free time before a recovery is reported, which prevents flapping
	sample = 500             // the number of recent inbox rows to examine
)

// readSucceeded counts, for each group of failing messages, the messages on the same subjects that have succeeded since the last
// failure. It reads only the newest rows of the inbox, and only while messages are failing.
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
	done, err := inspect.ReadRecent(ctx, conn, since, sample)
	for i, g := range f.Failing {
		for _, d := range done {
			if quiet(g) && d.Consumer == g.Consumer && slices.Contains(g.Subjects, d.Subject) && d.ProcessedAt.After(g.Last) && !d.ProcessedAt.After(f.At) && !d.Cancelled {
				f.Failing[i].Done.Messages++
				f.Failing[i].Done.First = d.ProcessedAt // the rows are sorted newest first
			}
		}
	}
	return err
}

// failures finds errors that several messages have in common, and errors that a single message keeps getting.
func (f Facts) failures() (list []Holdup) {
	groups := slices.DeleteFunc(f.mergeFailing(f.Failing), func(g Failing) bool { return g.Messages < many && !away(g.Newest) && f.lasts(g) < lasting })
	for i, g := range groups {
		if i == 3 && len(groups) > 4 {
			return append(list, otherFailures(groups[i:]))
		}
		h := f.failure(g)
		if (away(g.Newest) || g.Waits) && g.Done.Messages > 0 && (len(g.Keys) == 0 || f.isOverdue(g) && f.isLimited(g)) && !f.isPartlyPaused(g) { // the successes may be those of other keys
			h = f.recovery(g)
		}
		h.Level, h.Consumer, h.Messages, h.Error, h.Example = Slow, g.Consumer, g.Messages, g.Error, g.Example.String()
		if len(g.Subjects) == 1 {
			h.Subject = g.Subjects[0]
		}
		switch {
		case f.hasLostHandler(g):
			h.Next, h.Command = "Consumer "+g.Consumer+" no longer has a handler for "+h.Subject+". Deploy the handler again, or cancel the messages with jetbox cancel", ""
		case f.lacksWorker(g):
			h.Next = "Retries resume when a worker with their handler is running. Inspect an example"
		case strings.HasPrefix(g.Newest, deadletter.Unfinished) && !g.Waits:
			h.Next = "Each worker runs these messages one at a time, to find out whether one of them causes the crashes. Check the workers' logs, and inspect an example"
		}
		list = append(list, h)
	}
	return list
}

// otherFailures summarizes the groups that are not reported individually.
func otherFailures(groups []Failing) Holdup {
	h := Holdup{Level: Slow, Check: OneError, Next: "List them", Command: "jetbox list --status retrying"}
	var subjects []string
	for _, g := range groups {
		h.Messages, subjects = h.Messages+g.Messages, append(subjects, g.Subjects...)
	}
	h.What = "There are " + words.Number(int64(len(groups))) + " more errors."
	h.Why = words.Count(h.Messages, "message", "messages") + " on " + words.Subjects(slices.Compact(slices.Sorted(slices.Values(subjects))), "other subjects") + " will be retried."
	return h
}

// hasLostHandler reports whether the handler of g's only subject was removed after its messages had failed.
func (f Facts) hasLostHandler(g Failing) bool {
	if len(g.Subjects) != 1 || slices.ContainsFunc(f.KnownHandlers, func(k KnownHandler) bool { return streams.Covers(k.Pattern, g.Subjects[0]) }) {
		return false
	}
	return slices.ContainsFunc(f.Unhandled, func(u Unhandled) bool { return u.Subject == g.Subjects[0] }) ||
		slices.ContainsFunc(f.Consumers(), func(c Consumer) bool { return c.Name == g.Consumer }) &&
			!slices.ContainsFunc(f.Consumers(), func(c Consumer) bool { return c.Takes(g.Subjects[0]) })
}

// lacksWorker reports whether no running worker can retry the messages of g.
func (f Facts) lacksWorker(g Failing) bool {
	return slices.ContainsFunc(f.Unhandled, func(u Unhandled) bool { return slices.Equal(g.Subjects, []string{u.Subject}) }) ||
		slices.ContainsFunc(f.Consumers(), func(c Consumer) bool { return c.Name == g.Consumer && !c.Paused && !f.Works(c) })
}

// mergeFailing combines the groups that differ only in their subject, and sorts the result by size. A subject that has recovered
// or is paused is not combined with a subject that is still failing. A group whose handler is busy for particular keys is never combined,
// and a group that is deferred for a long time is not combined with a group whose failures count as attempts.
func (f Facts) mergeFailing(groups []Failing) (merged []Failing) {
	for _, g := range groups {
		i := slices.IndexFunc(merged, func(m Failing) bool {
			return m.Consumer == g.Consumer && m.Error == g.Error && (m.Done.Messages > 0) == (g.Done.Messages > 0) && !m.isThrottled() && !g.isThrottled() &&
				(m.Waits == g.Waits || !m.isAsleep() && !g.isAsleep()) && f.isPaused(m) == f.isPaused(g) &&
				(g.Done.Messages == 0 || !isStillFailing(groups, g.Error)) // the advice for a partial recovery selects a single subject
		})
		if i < 0 {
			merged = append(merged, g)
			continue
		}
		m := &merged[i]
		m.Subjects = slices.Compact(slices.Sorted(slices.Values(slices.Concat(m.Subjects, g.Subjects))))
		m.Messages, m.Done.Messages, m.Waits = m.Messages+g.Messages, m.Done.Messages+g.Done.Messages, m.Waits && g.Waits
		m.Mixed = m.Mixed || g.Mixed || service(m.Newest) != service(g.Newest)
		if g.Last.After(m.Last) {
			m.Last, m.Uncalled, m.Newest, m.Response = g.Last, g.Uncalled, g.Newest, g.Response
		}
		if g.Since.Before(m.Since) {
			m.Since = g.Since
		}
		if g.Until != nil && (m.Until == nil || g.Until.After(*m.Until)) {
			m.Until = g.Until
		}
	}
	slices.SortStableFunc(merged, func(a, b Failing) int { return cmp.Compare(b.Messages, a.Messages) })
	return merged
}

// isOverdue reports whether all retries of g have been due for a while, so that something other than the error is delaying them.
func (f Facts) isOverdue(g Failing) bool { return g.Until != nil && f.At.Sub(*g.Until) > lasting }

// isLimited reports whether a limit is delaying messages on the subjects of g.
func (f Facts) isLimited(g Failing) bool {
	return f.Outbox.PausedUntil == nil && slices.ContainsFunc(f.Subjects, func(s SubjectStatus) bool { return s.LimitedFor > 0 && g.isUnder(s) })
}

// isAsleep reports whether messages in g have been deferred with a long delay. They are retried early if their handler recovers.
func (g Failing) isAsleep() bool {
	return g.Waits && g.Until != nil && g.Until.Sub(g.Last) > LongWait
}

// isStillFailing reports whether one of the groups has not recovered from the given error.
func isStillFailing(groups []Failing, text string) bool {
	return slices.ContainsFunc(groups, func(g Failing) bool { return g.Error == text && g.Done.Messages == 0 })
}

// lasts returns how long a group has been failing. For a busy handler, only the last response is recorded, so the duration is
// measured from the timestamp in the message's ID.
func (f Facts) lasts(g Failing) time.Duration {
	if g.Waits && g.Example.Version() == 7 {
		return f.At.Sub(time.Unix(g.Example.Time().UnixTime()))
	}
	return f.At.Sub(g.Since)
}

// failure describes a group of failing messages.
func (f Facts) failure(g Failing) Holdup {
	again := " and will be retried"
	switch {
	case f.isPaused(g):
		again += " after the pause of " + choose(g.Messages == 1, "its", "their") + " subject" + choose(g.Waits, "", ", if any attempts are left")
	case slices.ContainsFunc(f.Consumers(), func(c Consumer) bool { return c.Paused && slices.ContainsFunc(g.Subjects, c.Takes) }):
		again += " when the consumer is resumed" + choose(g.Waits, "", ", if any attempts are left")
	case f.isPartlyPaused(g):
		again += ", but paused messages wait until their pause ends"
	case g.Until == nil || !g.Until.After(f.At):
	case g.Waits && g.Messages > 1 && g.Until.Sub(f.At) > LongWait:
		again += " as soon as one of them succeeds"
	default:
		again += " within " + words.Span(g.Until.Sub(f.At))
	}
	subjects := words.Subjects(g.Subjects, "A subject")
	messages := choose(f.MoreRetrying, "At least ", "") + words.Count(g.Messages, "message", "messages")
	h := Holdup{
		Check: OneError, What: subjects + choose(len(g.Subjects) > 1, " are failing", " is failing") + " with the same error.",
		Why:  messages + " failed with “" + g.Newest + "”" + again + ".",
		Next: f.remedyFor(g) + choose(g.Messages == 1, ". The retry is automatic. Inspect the message", ". Retries are automatic. Inspect an example"), Command: "jetbox show " + g.Example.String(),
	}
	if g.Waits {
		h.Why = messages + choose(g.Messages == 1, " was", " were") + " deferred because of “" + g.Newest + "”" + again + "."
	}
	if what := service(g.Newest); what != "" {
		h.What = what
		h.Why = messages + " on " + subjects + choose(g.Messages == 1, " is waiting", " are waiting") + " for it (for up to " + words.Span(f.At.Sub(g.Since)) + ")" + again +
			choose(g.Mixed, ". Their errors vary. The latest is: ", ". Error: ") + g.Newest + "."
	}
	h.Why += responded(g.Response, g.Messages)
	if g.Uncalled {
		h.Why += " This error is from an earlier call, and newer messages were deferred without a call."
	} else if age := f.At.Sub(g.Last); age > lasting {
		h.Why += " The last failure was " + words.Ago(age) + "." +
			choose(f.isPaused(g) || f.isOverdue(g), " No retry has finished since then, so the error may be out of date.", "")
	}
	if g.Waits {
		h.Check = HandlerWaits
		if service(g.Newest) == "" {
			h.What = subjects + choose(len(g.Subjects) > 1, " are waiting for their handlers to recover.", " is waiting for its handler to recover.")
		}
		h.Why += " This does not count as an attempt."
		if g.Until != nil && g.Until.Sub(f.At) > time.Minute && !f.isPaused(g) {
			h.Next = strings.Replace(h.Next, " automatic.", " automatic, and jetbox retry ends the wait early.", 1)
		}
	}
	if g.isThrottled() {
		h.What = "The handler of " + subjects + " is busy for " + nameKeys(g.Keys) + "."
	}
	if i := slices.IndexFunc(f.Subjects, func(s SubjectStatus) bool { return s.Ordered && s.Waiting > g.Messages && g.isUnder(s) }); i >= 0 {
		h.Why += " The rule for " + f.Subjects[i].Pattern + " is ordered, so later messages with the same key have to wait too."
	}
	if g.Done.Messages > 0 {
		h.Why += " Other messages on " + subjects + " have succeeded since then."
	}
	return h
}

// isPaused reports whether all subjects of g are paused.
func (f Facts) isPaused(g Failing) bool {
	return len(g.Subjects) > 0 && !slices.ContainsFunc(g.Subjects, func(subject string) bool { return f.PauseOf(subject, "") == nil })
}

// isPartlyPaused reports whether a pause may apply to some messages of g.
func (f Facts) isPartlyPaused(g Failing) bool {
	return len(g.Subjects) > 0 && slices.ContainsFunc(f.SubjectPauses, func(p SubjectPause) bool { return streams.Overlap([]string{p.Pattern}, g.Subjects) })
}

// recovery reports that the cause of a group's failures is gone, and estimates when its messages will be processed.
func (f Facts) recovery(g Failing) Holdup {
	subjects := words.Subjects(g.Subjects, "A subject")
	h := Holdup{
		Check: OneError, What: subjects + choose(len(g.Subjects) > 1, " are working", " is working") + " again.", Why: "The remaining message will be processed",
		Next: "No action is needed. To retry " + choose(g.Messages == 1, "it", "them") + " now", Command: "jetbox retry --error " + words.Quoted(g.Error),
	}
	if host := called(g.Newest); isStillFailing(f.Failing, g.Error) {
		h.Command += " --subject " + words.Quoted(g.Subjects[0])
	} else if host != "" {
		h.What = host + " is working again."
	}
	if g.Waits {
		h.Check = HandlerWaits
	}
	if g.Messages > 1 {
		h.Why = choose(f.MoreRetrying, "At least "+words.Number(g.Messages)+" remaining", "The remaining "+words.Number(g.Messages)) + " messages will be processed"
	}
	if f.isLimited(g) {
		h.Why, h.Next, h.Command = h.Why+" as fast as the subject's limits allow.", "No action is needed", ""
	} else if left := f.follows(g); left > 0 {
		h.Why += " within " + words.Span(left) + "."
	} else {
		h.Why += " at the next retry."
	}
	return h
}

// follows returns an upper bound for the time until all messages of a group are done, or zero if there is no estimate. In the worst
// case they are all due at g.Until and are processed one at a time, at the rate that has been observed since the last failure. There
// is no estimate if the consumer has a backlog of other messages.
func (f Facts) follows(g Failing) time.Duration {
	queues := slices.ContainsFunc(f.Consumers(), func(c Consumer) bool { return c.Name == g.Consumer && c.Waiting > 0 })
	if f.NATS != "" || queues || g.Until == nil || !g.Until.After(f.At) {
		return 0
	}
	each := f.At.Sub(g.Done.First) / time.Duration(g.Done.Messages)
	return (g.Until.Sub(f.At) + time.Duration(g.Messages)*each).Truncate(time.Second) + time.Second
}
