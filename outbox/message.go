package outbox

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox"
	"github.com/jetboxhq/jetbox/internal/job/enqueue"
	"github.com/jetboxhq/jetbox/internal/job/wire"
)

// Message is one message to enqueue.
//
// Deprecated: use [jetbox.Message].
type Message = jetbox.Message

// Errors of the functions that enqueue messages.
//
// Deprecated: use the errors of the same names in package jetbox.
var (
	// ErrPayload reports a message with neither or both of Payload and Bytes.
	ErrPayload = jetbox.ErrPayload
	// ErrNotScheduled reports a message that is not, or no longer, scheduled.
	ErrNotScheduled = jetbox.ErrNotScheduled
)

// Enqueue is jetbox.Enqueue without the IDs.
//
// Deprecated: use [jetbox.Enqueue].
func Enqueue(ctx context.Context, tx pgx.Tx, msgs ...Message) error {
	_, err := jetbox.Enqueue(ctx, tx, msgs...)
	return err
}

// EnqueueBatch is jetbox.EnqueueBatch.
//
// Deprecated: use [jetbox.EnqueueBatch].
func EnqueueBatch(ctx context.Context, tx pgx.Tx, last Message, members ...Message) (id uuid.UUID, err error) {
	return jetbox.EnqueueBatch(ctx, tx, last, members...)
}

// Schedule is jetbox.Schedule without the IDs.
//
// Deprecated: use [jetbox.Schedule].
func Schedule(ctx context.Context, tx pgx.Tx, runAt time.Time, msgs ...Message) error {
	_, err := jetbox.Schedule(ctx, tx, runAt, msgs...)
	return err
}

// CancelScheduled is jetbox.CancelScheduled.
//
// Deprecated: use [jetbox.CancelScheduled].
func CancelScheduled(ctx context.Context, tx pgx.Tx, id uuid.UUID) error {
	return jetbox.CancelScheduled(ctx, tx, id)
}

// ScheduledID is jetbox.ScheduledID.
//
// Deprecated: use [jetbox.ScheduledID].
func ScheduledID(runAt time.Time) uuid.UUID { return jetbox.ScheduledID(runAt) }

// NewID is jetbox.NewID.
//
// Deprecated: use [jetbox.NewID].
func NewID(at time.Time) uuid.UUID { return jetbox.NewID(at) }

// BrokenRule is jetbox.BrokenRule.
//
// Deprecated: use [jetbox.BrokenRule].
func BrokenRule(err error) string { return jetbox.BrokenRule(err) }

const enqueuedSQL = `
SELECT message_id, subject, coalesce(key, ''), headers, coalesce(l.payload, o.payload),
	CASE WHEN l.payload IS NULL THEN coalesce(l.payload_bytes, o.payload_bytes) END, coalesce(CASE WHEN l.whole THEN l.content_type ELSE o.content_type END, ''),
	coalesce(unique_key, ''), coalesce(wait, '0'), coalesce(longest_wait, '0')
FROM jetbox.outbox o LEFT JOIN LATERAL (
	SELECT p.*, true AS whole FROM jetbox.payload(convert_from(o.payload_bytes, 'UTF8')) p WHERE o.content_type = '` + wire.LargeType + `') l ON true
WHERE xid = pg_current_xact_id() ORDER BY id`

// Enqueued returns what tx itself has enqueued, oldest first, for tests. Each Payload is a json.RawMessage.
//
// Deprecated: use jetboxtest.Enqueued.
func Enqueued(ctx context.Context, tx pgx.Tx) ([]Message, error) {
	rows, _ := tx.Query(ctx, enqueuedSQL) // its error comes from the rows again
	msgs, err := pgx.CollectRows(rows, scanMessage)
	if err != nil {
		return nil, fmt.Errorf("outbox: list enqueued jobs: %w", err)
	}
	return msgs, nil
}

func scanMessage(row pgx.CollectableRow) (m Message, err error) {
	var payload json.RawMessage
	err = row.Scan(&m.ID, &m.Subject, &m.Key, &m.Headers, &payload, &m.Bytes, &m.ContentType, &m.UniqueKey, &m.Wait, &m.LongestWait)
	m.Priority = enqueue.ParsePriority(m.Headers[enqueue.PriorityHeader])
	if payload != nil {
		m.Payload = payload
	}
	return m, err
}
