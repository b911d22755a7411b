package outbox

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/enqueue"
	"github.com/jetboxhq/jetbox/internal/wire"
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

const enqueueAgainSQL = `INSERT INTO jetbox.outbox (` + enqueue.Names + `, resend) SELECT *, true ` + enqueue.From

// EnqueueAgain is Enqueue for messages that were published before, such as dead letters: the broker does not take them
// for repeats. It needs the rights of jetbox_operator.
//
// Deprecated: this exists for the command "jetbox dead redrive". It keeps working, but new programs should use the command.
func EnqueueAgain(ctx context.Context, tx pgx.Tx, msgs ...Message) error {
	var c enqueue.Columns
	for i, m := range msgs {
		if err := c.Add(enqueue.Message(m)); err != nil {
			return fmt.Errorf("outbox: enqueue message %d again: %w", i, err)
		}
	}
	return database.Exec(ctx, tx, "outbox: enqueue again", enqueueAgainSQL, c.Args()...)
}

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
		return nil, fmt.Errorf("outbox: list enqueued messages: %w", err)
	}
	return msgs, nil
}

func scanMessage(row pgx.CollectableRow) (m Message, err error) {
	var payload json.RawMessage
	err = row.Scan(&m.ID, &m.Subject, &m.Key, &m.Headers, &payload, &m.Bytes, &m.ContentType, &m.UniqueKey, &m.Wait, &m.LongestWait)
	if payload != nil {
		m.Payload = payload
	}
	return m, err
}

// Scheduled is a message that waits for its time.
//
// Deprecated: this exists for the command "jetbox schedule list". It keeps working, but new programs should use the command.
type Scheduled struct {
	ID      uuid.UUID `json:"id" db:"message_id"`
	RunAt   time.Time `json:"run_at"`
	Subject string    `json:"subject"`
	Key     *string   `json:"key,omitempty"`
}

const listScheduledSQL = `
SELECT message_id, run_at, subject, key FROM jetbox.scheduled
WHERE $1 IN ('', subject) ORDER BY run_at, id LIMIT $2`

// ListScheduled returns what is scheduled, the next first. An empty subject means all.
//
// Deprecated: this exists for the command "jetbox schedule list". It keeps working, but new programs should use the command.
func ListScheduled(ctx context.Context, db *pgx.Conn, subject string, limit int) ([]Scheduled, error) {
	return database.Collect[Scheduled](ctx, db, "outbox: list scheduled messages", listScheduledSQL, subject, limit)
}
