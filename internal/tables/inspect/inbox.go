package inspect

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/uuidv7"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

// InboxStatus contains the message counts of each consumer, as recorded in the database.
type InboxStatus struct {
	Consumers []ConsumerStatus
	Capped    bool // counting stopped at a limit, so the inbox may contain more messages
}

// ConsumerStatus contains the message counts of one durable consumer.
type ConsumerStatus struct {
	Consumer  string
	Processed int64   // messages in the inbox, excluding cancelled and expired messages; the count may be capped
	Retrying  int64   // messages that have failed an attempt, and are not yet finished or dead letters
	PerSecond float64 // messages processed per second, averaged over the last minute
	Dead      int64   // dead letters; those created by the relay are listed under the consumer deadletter.Relay

	NextAttempt *time.Time // the time of the next retry, or nil if no retry is scheduled in the future
	Expired     int64      // messages in the inbox that have expired; the count may be capped
}

// countCap limits the number of rows that ReadInboxStatus counts. Counting this many takes about 50 ms.
const countCap = 250_000

// inboxStatusSQL averages the rate over the last minute, or over the period that the scanned pages cover if that is shorter.
// On a work queue, one consumer can take over a message from another, for example after worker.consumer was changed. A message
// that is being retried is therefore counted for the consumer that attempted it last.
const inboxStatusSQL = `
WITH tail AS (%s), span AS (
	SELECT least(60, extract(epoch FROM clock_timestamp() - max(first)))::float8 AS seconds
	FROM (SELECT min(processed_at) AS first FROM tail WHERE cut GROUP BY part) AS parts)
SELECT consumer, coalesce(i.n, 0) AS processed, coalesce(f.n, 0) AS retrying, coalesce(r.rate, 0) AS per_second, coalesce(d.n, 0) AS dead, f.next_attempt,
	coalesce(i.expired, 0) AS expired
FROM (SELECT consumer, count(*) FILTER (WHERE NOT expired) AS n, count(*) FILTER (WHERE expired) AS expired FROM (
	SELECT consumer, ended_as IS NOT DISTINCT FROM 'expired' AS expired FROM jetbox.inbox
	WHERE subject <> '' AND consumer <> '$relay' AND cancelled IS NOT TRUE LIMIT $1) i GROUP BY consumer) i
FULL JOIN (SELECT consumer, count(*) AS n, min(retry_at) FILTER (WHERE retry_at > clock_timestamp()) AS next_attempt FROM (
		SELECT DISTINCT ON (message_id, reader) message_id, consumer, reader, retry_at FROM (
			SELECT message_id, consumer, failed_at, retry_at, CASE WHEN consumer IN (SELECT name FROM jetbox.consumer WHERE queue) THEN '' ELSE consumer END AS reader
			FROM jetbox.failure a
			WHERE retry_at > now() OR NOT EXISTS (SELECT FROM jetbox.running r WHERE r.message_id = a.message_id AND r.expires_at > now()) LIMIT $1) f
		ORDER BY message_id, reader, failed_at DESC) f
	WHERE NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = f.message_id AND i.day = jetbox.inbox_day(f.message_id) AND f.reader IN ('', i.consumer))
		AND NOT EXISTS (SELECT FROM jetbox.dead_letter d WHERE d.message_id = f.message_id AND f.reader IN ('', d.consumer))
		AND NOT EXISTS (SELECT FROM jetbox.held_job h WHERE h.place = 'awaited' AND h.message_id = f.message_id)
	GROUP BY consumer) f USING (consumer)
FULL JOIN (SELECT consumer, count(*) AS n FROM jetbox.dead_letter GROUP BY consumer) d USING (consumer)
FULL JOIN (
	SELECT consumer, count(*) / seconds AS rate FROM tail, span
	WHERE processed_at > clock_timestamp() - seconds * interval '1 second' AND consumer <> '$relay' AND cancelled IS NOT TRUE
		AND ended_as IS DISTINCT FROM 'expired' GROUP BY consumer, seconds) r USING (consumer)
ORDER BY coalesce(i.consumer, f.consumer), consumer`

// ReadInboxStatus counts the processed messages, pending retries and dead letters of each consumer.
func ReadInboxStatus(ctx context.Context, db *pgx.Conn) (InboxStatus, error) {
	consumers, err := collect[ConsumerStatus](ctx, db, "inbox: read the status", inboxStatusSQL, countCap)
	var counted int64
	for _, c := range consumers {
		counted += c.Processed + c.Expired
	}
	return InboxStatus{Consumers: consumers, Capped: counted >= countCap}, err
}

// InboxEvent is an entry in a message's history: either a consumer processed the message, or an attempt failed.
type InboxEvent struct {
	Consumer  string          `json:"consumer"`
	At        time.Time       `json:"at"`
	Attempt   int             `json:"attempt,omitempty"` // the number of the failed attempt, or 0 if the message was processed
	Error     string          `json:"error,omitempty"`
	Kind      deadletter.Kind `json:"-"` // the kind of Error
	Result    json.RawMessage `json:"result,omitempty"`
	Cancelled bool            `json:"cancelled,omitempty"` // the message was cancelled, so the consumer skips it
	Expired   bool            `json:"expired,omitempty"`   // the handler was not called, because it was too late
}

// ResultSQL selects the column "result". A result that is nested too deeply for Go's JSON decoder is returned as a string.
const ResultSQL = `CASE WHEN octet_length(result::text) <= 20000 OR NOT jetbox.nests_deeply(result) THEN result ELSE to_json(result::text) END AS result`

const eventsSQL = `
SELECT consumer, processed_at AS at, 0 AS attempt, '' AS error, ` + ResultSQL + `,
	cancelled IS TRUE AS cancelled, ended_as IS NOT DISTINCT FROM 'expired' AS expired, '' AS kind FROM jetbox.inbox WHERE message_id = $1 AND subject <> ''
UNION ALL
SELECT consumer, failed_at, attempt, error, NULL, false, false, kind FROM jetbox.failure WHERE message_id = $1
UNION ALL
SELECT consumer, failed_at, attempt, error, NULL, false, false, kind FROM jetbox.past_failure WHERE message_id = $1
ORDER BY at`

// ReadInboxEvents returns a message's inbox entries and failed attempts, oldest first.
func ReadInboxEvents(ctx context.Context, db *pgx.Conn, id uuid.UUID) ([]InboxEvent, error) {
	return database.Collect[InboxEvent](ctx, db, "inbox: read the job's history", eventsSQL, id)
}

// endSQL builds a query that finds recently processed messages by reading the last $1 pages of up to $2 partitions: inbox_foreign
// and the newest weekly ones. There is no index on processed_at, because it would slow down every INSERT. But a weekly partition
// is append-only, so its newest rows are in its last pages.
//
// Old rows are deleted from inbox_foreign, and new rows reuse their space, so the query can miss recent rows if that partition has
// more than $1 pages. The column "cut" is true if the partition has earlier pages that were not read.
const endSQL = `
SELECT string_agg(format('SELECT message_id, consumer, subject, result, processed_at, cancelled, ended_as, %1$L AS part, %3$s > 0 AS cut
	FROM jetbox.inbox WHERE day >= %1$L AND day < %2$L AND ctid >= ''(%3$s,0)'' AND subject <> ''''', first, after, page), ' UNION ALL ')
FROM (
	SELECT first, after, greatest(0, bytes / current_setting('block_size')::int - $1) AS page
	FROM (
		SELECT w::text, (w + 7)::text, pg_relation_size(to_regclass('jetbox.inbox_' || to_char(w, 'YYYYMMDD')))
		FROM jetbox.inbox_weeks() w
		UNION ALL
		SELECT '-infinity', '1970-01-01', pg_relation_size('jetbox.inbox_foreign')
	) AS part (first, after, bytes)
	WHERE bytes > 0 OR first = '-infinity'
	ORDER BY first = '-infinity' DESC, first DESC
	LIMIT $2) AS newest`

// collect replaces the %s in sql with the subquery that endSQL builds, runs the query and returns its rows.
func collect[T any](ctx context.Context, db *pgx.Conn, step, sql string, args ...any) ([]T, error) {
	var pages string // the subquery, which reads inbox_foreign and four weekly partitions
	if err := db.QueryRow(ctx, endSQL, 1024, 5).Scan(&pages); err != nil {
		return nil, fmt.Errorf("%s: list the partitions: %w", step, err)
	}
	return database.Collect[T](ctx, db, step, fmt.Sprintf(sql, pages), args...)
}

// Processed is a message that a consumer has finished, or that was cancelled for that consumer.
type Processed struct {
	MessageID   uuid.UUID       `json:"id"`
	Consumer    string          `json:"consumer"`
	Subject     string          `json:"subject"`
	Result      json.RawMessage `json:"result,omitempty"`
	ProcessedAt time.Time       `json:"processed_at"`
	Cancelled   bool            `json:"cancelled,omitempty"` // the message was cancelled, so the consumer skips it
	Expired     bool            `json:"expired,omitempty"`   // the handler was not called, because it was too late
}

const recentSQL = `
SELECT message_id, consumer, subject, ` + ResultSQL + `, processed_at, cancelled IS TRUE AS cancelled, ended_as IS NOT DISTINCT FROM 'expired' AS expired
FROM (SELECT * FROM (%s) AS t WHERE processed_at > $1 ORDER BY processed_at DESC LIMIT $2) AS t ORDER BY processed_at DESC`

// ReadRecent returns up to limit messages that were processed after the given time, newest first. It reads only the last pages
// of the inbox, so it may miss the earlier messages of a burst.
func ReadRecent(ctx context.Context, db *pgx.Conn, after time.Time, limit int) ([]Processed, error) {
	return collect[Processed](ctx, db, "inbox: read recent jobs", recentSQL, after, limit)
}

const oldestSQL = `SELECT min(w) FROM jetbox.inbox_weeks() AS w`

// Oldest returns the lowest UUIDv7 that the inbox's partitions cover, or uuid.Nil if there are no weekly partitions. Workers
// reject messages with lower IDs, because they cannot tell whether those messages have already been processed.
func Oldest(ctx context.Context, db database.DB) (uuid.UUID, error) {
	week, err := database.Value[*time.Time](ctx, db, "inbox: find the oldest partition", oldestSQL)
	if err != nil || week == nil {
		return uuid.Nil, err
	}
	return uuidv7.At(*week, uuid.Nil), nil
}
