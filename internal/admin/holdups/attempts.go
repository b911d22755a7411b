package holdups

import (
	"context"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/deadletter"
	"github.com/jetboxhq/jetbox/internal/inspect"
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
	Sleeps   bool       // a circuit breaker has deferred some of the messages for a long time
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
// It examines only the newest 2,000 attempts, which takes 0.1 s. A larger sample could make callers time out on a busy machine.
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
		count(*) AS messages, max(retry_at) AS until, bool_and(attempt = 0) AS waits, coalesce(bool_or(attempt = 0 AND retry_at > now() + interval '5 minutes'), false) AS sleeps,
		(array_agg(message_id ORDER BY right(message_id::text, 12)))[:8] AS examples,
		array_remove(array_agg(DISTINCT busy_key), NULL) AS keys, bool_and(busy_key IS NOT NULL) AS only_keys, count(DISTINCT ` + PlainError + `) > 1 AS mixed,
		coalesce(max(failed_at) FILTER (WHERE NOT uncalled) < max(failed_at) - interval '10 seconds', true) AS uncalled
	FROM latest GROUP BY 1, 2, 3
)
SELECT (SELECT count(*) FROM latest), (SELECT count(*) = 2000 FROM recent), g.consumer,
	CASE WHEN g.subject IS NOT NULL THEN ARRAY[g.subject] ELSE
		ARRAY (SELECT DISTINCT s.subject FROM unnest(g.examples) AS e (id), jetbox.message_status(e.id) s WHERE s.subject IS NOT NULL ORDER BY 1) END AS subjects,
	g.reason, g.newest, least(g.since, (SELECT min(coalesce(f.deferred_since, f.failed_at)) FROM jetbox.failed_attempt f WHERE f.message_id = ANY (g.examples) AND f.consumer = g.consumer)),
	g.last, g.messages, g.until, g.waits, g.sleeps, g.keys, g.only_keys, g.mixed, g.uncalled, g.examples[1], ` + deadletter.ResponseSQL + `g.whole` + deadletter.ResponseEnd + `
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
	_, err := pgx.ForEachRow(rows, []any{&f.Retrying, &f.MoreRetrying, &g.Consumer, &g.Subjects, &g.Error, &g.Newest, &g.Since, &g.Last, &g.Messages, &g.Until, &g.Waits, &g.Sleeps, &g.Keys, &g.OnlyKeys, &g.Mixed, &g.Uncalled, &g.Example, &g.Response}, func() error {
		f.Failing = append(f.Failing, g)
		return nil
	})
	return err
}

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
