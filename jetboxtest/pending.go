package jetboxtest

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/enqueue"
	"github.com/jetboxhq/jetbox/internal/job/wire"
)

// This file does the relay's part of the work: it decides which messages run next.

// row is a message in the outbox or in jetbox.scheduled.
type row struct {
	ID                                   uuid.UUID
	Subject, Key, ContentType, UniqueKey string
	Headers                              map[string]string
	Body                                 []byte
	RunAt                                *time.Time // nil if the message is in the outbox
	Later                                bool       // the message is scheduled for later, or is being debounced
	Replaces                             bool       // the message's payload replaces that of an earlier message with the same unique key
}

const pendingSQL = `
WITH message AS (
	(SELECT DISTINCT ON (message_id) id, message_id, subject, key, headers, payload, payload_bytes, content_type, unique_key, wait, longest_wait,
		NULL::timestamptz AS run_at
	FROM jetbox.outbox ORDER BY message_id, id DESC)
	UNION ALL
	SELECT id, message_id, subject, key, headers, payload, payload_bytes, content_type, unique_key, wait, longest_wait, run_at FROM jetbox.scheduled
)
SELECT message_id AS id, subject, coalesce(key, '') AS key, headers, coalesce(unique_key, '') AS unique_key, run_at,
	coalesce(convert_to(p.payload::text, 'UTF8'), p.payload_bytes) AS body,
	CASE WHEN p.payload IS NULL THEN coalesce(p.content_type, 'application/octet-stream') ELSE coalesce(p.content_type, '') END AS content_type,
	coalesce(run_at > clock_timestamp(), false) OR coalesce(wait > '0', false) AS later, longest_wait IS NOT NULL AS replaces
FROM message m, LATERAL (
	SELECT m.payload, m.payload_bytes, m.content_type WHERE m.content_type IS DISTINCT FROM '` + wire.LargeType + `'
	UNION ALL
	SELECT l.payload, l.payload_bytes, l.content_type FROM jetbox.payload(convert_from(m.payload_bytes, 'UTF8')) l WHERE m.content_type = '` + wire.LargeType + `') p
WHERE message_id IN (SELECT s.id FROM jetbox.states(ARRAY (SELECT message_id FROM message), 0, $1) s WHERE s.place <> 'awaited')
ORDER BY run_at NULLS FIRST, m.id`

// readPending returns the messages that none of the given consumers has finished. A nil list means all consumers.
func readPending(ctx context.Context, db DB, consumers []string) (rows []row, err error) {
	err = pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		rows, err = database.Collect[row](ctx, tx, "read the pending messages", pendingSQL, consumers)
		return err
	})
	return rows, err
}

func exec(ctx context.Context, db DB, step, sql string, args ...any) error {
	return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error { return database.Exec(ctx, tx, step, sql, args...) })
}

// advance returns the rows whose subject is not yet in the set "advanced", and adds their subjects to that set.
func advance(rows []row, advanced map[string]bool) []row {
	rows = slices.DeleteFunc(rows, func(r row) bool { return advanced[r.Subject] })
	for _, r := range rows {
		advanced[r.Subject] = true
	}
	return rows
}

// A group is a list of messages that are merged into the first message of the list.
type group []row

func byUniqueKey(rows []row) (groups []group) {
	for _, r := range rows {
		i := -1
		if r.UniqueKey != "" {
			i = slices.IndexFunc(groups, func(g group) bool { return g[0].Subject == r.Subject && g[0].UniqueKey == r.UniqueKey })
		}
		if i < 0 {
			groups = append(groups, group{r})
		} else {
			groups[i] = append(groups[i], r)
		}
	}
	return groups
}

// target returns the message that runs on behalf of the whole group. It has the highest priority of the group.
func (g group) target() row {
	target, priority := g[0], g[0].priority()
	for _, r := range g[1:] {
		priority = max(priority, r.priority())
		if r.Replaces {
			target.Headers, target.Body, target.ContentType = r.Headers, r.Body, r.ContentType
		}
	}
	if priority != target.priority() {
		target.Headers = enqueue.WithHeader(target.Headers, enqueue.PriorityHeader, strconv.Itoa(priority))
	}
	return target
}

func (r row) priority() int { return enqueue.ParsePriority(r.Headers[enqueue.PriorityHeader]) }

func (r row) message() *nats.Msg {
	e := wire.Envelope{ID: r.ID, Key: r.Key, ContentType: r.ContentType, Headers: nats.Header{}}
	for name, value := range r.Headers {
		e.Headers.Set(name, value)
	}
	return &nats.Msg{Subject: r.Subject, Header: wire.Encode(e), Data: r.Body}
}

const mergedSQL = `
INSERT INTO jetbox.inbox (message_id, consumer, day, subject, result, ended_as)
VALUES ($1, '$relay', jetbox.inbox_day($1), $2, json_build_object('merged_into', $3::uuid), 'merged')`

// releaseSQL moves a scheduled message to the outbox.
const releaseSQL = `
WITH due AS (DELETE FROM jetbox.scheduled WHERE message_id = $1 RETURNING *)
INSERT INTO jetbox.outbox (message_id, subject, key, headers, payload, payload_bytes, content_type)
SELECT message_id, subject, key, headers, payload, payload_bytes, content_type FROM due`

// release moves the scheduled messages of g to the outbox, and records all messages but the first as merged.
func release(ctx context.Context, db DB, g group) error {
	for i, r := range g {
		if r.RunAt != nil {
			if err := exec(ctx, db, "enqueue a scheduled message", releaseSQL, r.ID); err != nil {
				return err
			}
		}
		if i > 0 {
			if err := exec(ctx, db, "merge a message", mergedSQL, r.ID, r.Subject, g[0].ID); err != nil {
				return err
			}
		}
	}
	return nil
}

// endWaitsSQL releases the messages whose external answer was a failure, and enqueues the final message of each batch whose
// members have all finished.
const endWaitsSQL = `
DO $$ BEGIN
	PERFORM jetbox.end_waits();
	UPDATE jetbox.batch SET look_at = now() WHERE ended_at IS NULL;
	WHILE jetbox.count_batches() LOOP END LOOP;
END $$`
