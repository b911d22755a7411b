package outbox

import (
	"context"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/enqueue"
	"github.com/jetboxhq/jetbox/internal/nats/streamplan"
	"github.com/jetboxhq/jetbox/internal/tables/control"
	"github.com/jetboxhq/jetbox/internal/tables/inspect"
)

// The declarations in this file are deprecated wrappers around internal packages. They are kept for backward compatibility.

// Status summarizes the outbox and its relay.
//
// Deprecated: this exists for the command "jetbox status". It keeps working, but new programs should use the command.
type Status = inspect.OutboxStatus

// PendingCap limits the number of rows that ReadStatus counts.
//
// Deprecated: this exists for the command "jetbox status". It keeps working, but new programs should use the command.
const PendingCap = inspect.CountedAtMost

// ReadStatus reads the outbox's status.
//
// Deprecated: this exists for the command "jetbox status". It keeps working, but new programs should use the command.
func ReadStatus(ctx context.Context, db *pgx.Conn) (Status, error) {
	return inspect.ReadOutboxStatus(ctx, db)
}

// History describes a message's row in the outbox, and the batch that published it.
//
// Deprecated: this exists for the command "jetbox show". It keeps working, but new programs should use the command.
type History = inspect.OutboxRow

// ReadHistory returns the rows of a message that are still in the outbox, oldest first.
//
// Deprecated: this exists for the command "jetbox show". It keeps working, but new programs should use the command.
func ReadHistory(ctx context.Context, db *pgx.Conn, id uuid.UUID) ([]History, error) {
	list, err := inspect.ReadOutboxRows(ctx, db, id)
	for i, row := range list {
		if row.Stream != nil && row.StreamSeq != nil {
			list[i].Streams = map[string]inspect.StreamState{*row.Stream: {LastSeq: uint64(*row.StreamSeq)}}
		}
	}
	return list, err
}

// Sent is a published message, and the batch that contained it.
//
// Deprecated: this exists for the command "jetbox tail". It keeps working, but new programs should use the command.
type Sent = inspect.Sent

// Place is a cursor for ReadSent. It maps the name of each stream to the number of the last batch that was read.
//
// Deprecated: this exists for the command "jetbox tail". It keeps working, but new programs should use the command.
type Place = inspect.Place

// LastBatches returns the number of the newest batch of each stream.
//
// Deprecated: this exists for the command "jetbox tail". It keeps working, but new programs should use the command.
func LastBatches(ctx context.Context, db database.DB) (Place, error) {
	return inspect.LastBatches(ctx, db)
}

// ReadSent returns the messages that were published after the given position, and the position to pass to the next call. If a
// stream has too many new messages, ReadSent skips the older ones and returns their number in skipped.
//
// Deprecated: this exists for the command "jetbox tail". It keeps working, but new programs should use the command.
func ReadSent(ctx context.Context, db *pgx.Conn, after Place) (list []Sent, last Place, skipped int64, err error) {
	return inspect.ReadSent(ctx, db, after)
}

// Scheduled is a message that is not due yet.
//
// Deprecated: this exists for the command "jetbox schedule list". It keeps working, but new programs should use the command.
type Scheduled = inspect.Scheduled

// ListScheduled returns up to limit scheduled messages, earliest first. An empty subject matches all subjects.
//
// Deprecated: this exists for the command "jetbox schedule list". It keeps working, but new programs should use the command.
func ListScheduled(ctx context.Context, db *pgx.Conn, subject string, limit int) ([]Scheduled, error) {
	return inspect.ListScheduled(ctx, db, subject, limit)
}

// ReplayFrom specifies where a replay starts. Exactly one field must be set.
//
// Deprecated: this exists for the command "jetbox replay". It keeps working, but new programs should use the command.
type ReplayFrom = control.ReplayFrom

// Replay describes the messages that a replay publishes again.
//
// Deprecated: this exists for the command "jetbox replay". It keeps working, but new programs should use the command.
type Replay = control.Replay

// ErrReplayFrom means that a ReplayFrom does not have exactly one field set.
//
// Deprecated: this exists for the command "jetbox replay". It keeps working, but new programs should use the command.
var ErrReplayFrom = control.ErrReplayFrom

// ErrReplayRaced means that the relay recorded a batch at the same moment. Retry the transaction.
//
// Deprecated: this exists for the command "jetbox replay". It keeps working, but new programs should use the command.
var ErrReplayRaced = control.ErrReplayRaced

// PlanReplay finds the batch that each stream must be rewound to, and counts the messages that would be published again. It
// changes nothing. Pass the result to StartReplay to start the replay.
//
// Deprecated: this exists for the command "jetbox replay". It keeps working, but new programs should use the command.
func PlanReplay(ctx context.Context, db database.DB, from ReplayFrom) (Replay, error) {
	return control.PlanReplay(ctx, db, from)
}

// StartReplay rewinds the relay, which republishes the messages of r once tx has committed. Consumers with an inbox skip the
// messages that they have already processed, and other consumers receive them again.
//
// Deprecated: this exists for the command "jetbox replay". It keeps working, but new programs should use the command.
func StartReplay(ctx context.Context, tx pgx.Tx, r Replay) error {
	return control.StartReplay(ctx, tx, r)
}

// Pause stops all relays of a database from publishing for the duration d, once tx has committed. Zero ends the pause.
//
// Deprecated: this exists for the command "jetbox pause". It keeps working, but new programs should use the command.
func Pause(ctx context.Context, tx pgx.Tx, d time.Duration) error {
	return control.Pause(ctx, tx, d)
}

// EnqueueAgain enqueues messages that were published before, such as dead letters, so that NATS does not discard them as
// duplicates. It needs the privileges of jetbox_operator.
//
// Deprecated: this exists for the command "jetbox dead redrive". It keeps working, but new programs should use the command.
func EnqueueAgain(ctx context.Context, tx pgx.Tx, msgs ...Message) error {
	converted := make([]enqueue.Message, len(msgs))
	for i, m := range msgs {
		converted[i] = enqueue.Message(m)
	}
	return control.EnqueueAgain(ctx, tx, converted...)
}

// PlanStreams describes the changes that a relay with these streams would make in NATS on becoming the leader, one line
// per change. It omits streams that the current leader is about to create. The error describes what such a relay would
// reject.
//
// Deprecated: this exists for the command "jetbox doctor". It keeps working, but new programs should use the command.
func PlanStreams(ctx context.Context, db *pgx.Conn, js jetstream.JetStream, declared []jetstream.StreamConfig) ([]string, error) {
	return streamplan.Preview(ctx, db, js, declared)
}
