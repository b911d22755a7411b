package inspect

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/uuidv7"
)

// InboxStatus counts the messages of each consumer, as the database has them.
type InboxStatus struct {
	Consumers []ConsumerStatus
	Capped    bool // the inbox holds more rows than were counted
}

// ConsumerStatus is one durable consumer's part of an InboxStatus.
type ConsumerStatus struct {
	Consumer  string
	Processed int64   // messages in the inbox, excluding cancelled messages; the count may be capped
	Retrying  int64   // messages with a failed attempt that are neither done nor dead
	PerSecond float64 // processed in the last minute, as its mean
	Dead      int64   // dead letters; the relay's own are under deadletter.Relay

	NextAttempt *time.Time // the first one that is to come; nil if none has a time
}

// countCap bounds what ReadInboxStatus counts: about 50 ms of work.
const countCap = 250_000

// inboxStatusSQL divides by a minute for the rate, or by the time that the pages cover if that is less. On a work queue, another consumer
// may have gone on with a message, as after worker.consumer was changed: the last one that has tried it counts.
const inboxStatusSQL = `
WITH tail AS (%s), span AS (
	SELECT least(60, extract(epoch FROM clock_timestamp() - max(first)))::float8 AS seconds
	FROM (SELECT min(processed_at) AS first FROM tail WHERE cut GROUP BY part) AS parts)
SELECT consumer, coalesce(i.n, 0) AS processed, coalesce(f.n, 0) AS retrying, coalesce(r.rate, 0) AS per_second, coalesce(d.n, 0) AS dead, f.next_attempt
FROM (SELECT consumer, count(*) AS n FROM (SELECT consumer FROM jetbox.inbox WHERE subject <> '' AND consumer <> '$relay' AND cancelled IS NOT TRUE LIMIT $1) i GROUP BY consumer) i
FULL JOIN (SELECT consumer, count(*) AS n, min(retry_at) FILTER (WHERE retry_at > clock_timestamp()) AS next_attempt FROM (
		SELECT DISTINCT ON (message_id, reader) message_id, consumer, reader, retry_at FROM (
			SELECT message_id, consumer, failed_at, retry_at, CASE WHEN consumer IN (SELECT name FROM jetbox.consumer WHERE queue) THEN '' ELSE consumer END AS reader
			FROM jetbox.failed_attempt LIMIT $1) f
		ORDER BY message_id, reader, failed_at DESC) f
	WHERE NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = f.message_id AND i.day = jetbox.inbox_day(f.message_id) AND f.reader IN ('', i.consumer))
		AND NOT EXISTS (SELECT FROM jetbox.dead_letter d WHERE d.message_id = f.message_id AND f.reader IN ('', d.consumer))
	GROUP BY consumer) f USING (consumer)
FULL JOIN (SELECT consumer, count(*) AS n FROM jetbox.dead_letter GROUP BY consumer) d USING (consumer)
FULL JOIN (
	SELECT consumer, count(*) / seconds AS rate FROM tail, span
	WHERE processed_at > clock_timestamp() - seconds * interval '1 second' AND consumer <> '$relay' AND cancelled IS NOT TRUE GROUP BY consumer, seconds) r USING (consumer)
ORDER BY coalesce(i.consumer, f.consumer), consumer`

// ReadInboxStatus counts what each consumer has processed, is retrying and gave up.
func ReadInboxStatus(ctx context.Context, db *pgx.Conn) (InboxStatus, error) {
	consumers, err := collect[ConsumerStatus](ctx, db, "inbox: read the status", inboxStatusSQL, countCap)
	var counted int64
	for _, c := range consumers {
		counted += c.Processed
	}
	return InboxStatus{Consumers: consumers, Capped: counted >= countCap}, err
}

// InboxEvent is one event of a message in the inbox: a consumer has processed it, or an attempt has failed.
type InboxEvent struct {
	Consumer  string          `json:"consumer"`
	At        time.Time       `json:"at"`
	Attempt   int             `json:"attempt,omitempty"` // zero: it is processed
	Error     string          `json:"error,omitempty"`
	Result    json.RawMessage `json:"result,omitempty"`
	Cancelled bool            `json:"cancelled,omitempty"` // by a person, so the consumer skips it
}

const eventsSQL = `
SELECT consumer, processed_at AS at, 0 AS attempt, '' AS error, result, cancelled IS TRUE AS cancelled FROM jetbox.inbox WHERE message_id = $1 AND subject <> ''
UNION ALL
SELECT consumer, failed_at, attempt, error, NULL, false FROM jetbox.failed_attempt WHERE message_id = $1
ORDER BY at`

// ReadInboxEvents returns the events of a message in the inbox, oldest first.
func ReadInboxEvents(ctx context.Context, db *pgx.Conn, id uuid.UUID) ([]InboxEvent, error) {
	return database.Collect[InboxEvent](ctx, db, "inbox: read the message's history", eventsSQL, id)
}

// endSQL makes a query that reads the last pages of the newest partitions. No index says when a row was processed: each
// INSERT would pay for it. But a week's partition only grows, so new rows are in its last pages. inbox_foreign is
// pruned, and new rows fill the gaps: if it has more pages than are read, some are missed. cut says that there are
// earlier pages.
const endSQL = `
SELECT string_agg(format('SELECT message_id, consumer, subject, result, processed_at, cancelled, %1$L AS part, %3$s > 0 AS cut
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

// collect returns the rows of a query that reads the last pages of these partitions, where it has %s.
func collect[T any](ctx context.Context, db *pgx.Conn, step, sql string, args ...any) ([]T, error) {
	var pages string // of inbox_foreign and four weeks
	if err := db.QueryRow(ctx, endSQL, 1024, 5).Scan(&pages); err != nil {
		return nil, fmt.Errorf("%s: list the partitions: %w", step, err)
	}
	return database.Collect[T](ctx, db, step, fmt.Sprintf(sql, pages), args...)
}

// Processed is a message that a consumer has done, or that was cancelled for it.
type Processed struct {
	MessageID   uuid.UUID       `json:"id"`
	Consumer    string          `json:"consumer"`
	Subject     string          `json:"subject"`
	Result      json.RawMessage `json:"result,omitempty"`
	ProcessedAt time.Time       `json:"processed_at"`
	Cancelled   bool            `json:"cancelled,omitempty"` // by a person, so the consumer skips it
}

const recentSQL = `
SELECT message_id, consumer, subject, result, processed_at, cancelled IS TRUE AS cancelled FROM (%s) AS t
WHERE processed_at > $1 ORDER BY processed_at DESC LIMIT $2`

// ReadRecent returns the last rows of the inbox that were processed after a time, the latest first: at most limit.
// After a burst it may miss the earlier ones.
func ReadRecent(ctx context.Context, db *pgx.Conn, after time.Time, limit int) ([]Processed, error) {
	return collect[Processed](ctx, db, "inbox: read recent messages", recentSQL, after, limit)
}

const oldestSQL = `SELECT min(w) FROM jetbox.inbox_weeks() AS w`

// Oldest returns the lowest UUIDv7 that the inbox remembers. Workers refuse lower ones: they may have been processed.
func Oldest(ctx context.Context, db database.DB) (uuid.UUID, error) {
	var week *time.Time
	if err := db.QueryRow(ctx, oldestSQL).Scan(&week); err != nil {
		return uuid.Nil, fmt.Errorf("inbox: find the oldest partition: %w", err)
	}
	if week == nil {
		return uuid.Nil, nil
	}
	return uuidv7.At(*week, uuid.Nil), nil
}
