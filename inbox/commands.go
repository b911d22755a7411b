package inbox

import (
	"context"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/tables/inspect"
)

// The declarations in this file are deprecated wrappers around internal packages. They are kept for backward compatibility.

// Status contains the message counts of each consumer.
//
// Deprecated: this exists for the command "jetbox status". It keeps working, but new programs should use the command.
type Status = inspect.InboxStatus

// ConsumerStatus contains the message counts of one durable consumer.
//
// Deprecated: this exists for the command "jetbox status". It keeps working, but new programs should use the command.
type ConsumerStatus = inspect.ConsumerStatus

// ReadStatus counts the processed messages, retries and dead letters of each consumer.
//
// Deprecated: this exists for the command "jetbox status". It keeps working, but new programs should use the command.
func ReadStatus(ctx context.Context, db *pgx.Conn) (Status, error) {
	return inspect.ReadInboxStatus(ctx, db)
}

// Oldest returns the lowest UUIDv7 that the inbox's partitions cover, or uuid.Nil if there are no weekly partitions. Workers
// reject messages with lower IDs, because they cannot tell whether those messages have already been processed.
//
// Deprecated: this exists for the command "jetbox dead redrive". It keeps working, but new programs should use the command.
func Oldest(ctx context.Context, db database.DB) (uuid.UUID, error) {
	return inspect.Oldest(ctx, db)
}

// History is an entry in a message's history: either a consumer processed the message, or an attempt failed.
//
// Deprecated: this exists for the command "jetbox show". It keeps working, but new programs should use the command.
type History = inspect.InboxEvent

// ReadHistory returns a message's inbox entries and failed attempts, oldest first.
//
// Deprecated: this exists for the command "jetbox show". It keeps working, but new programs should use the command.
func ReadHistory(ctx context.Context, db *pgx.Conn, id uuid.UUID) ([]History, error) {
	return inspect.ReadInboxEvents(ctx, db, id)
}

// Processed is a message that a consumer has finished, or that was cancelled for that consumer.
//
// Deprecated: this exists for the command "jetbox tail". It keeps working, but new programs should use the command.
type Processed = inspect.Processed

// ReadRecent returns up to limit messages that were processed after the given time, newest first. It may miss the earlier
// messages of a burst.
//
// Deprecated: this exists for the command "jetbox tail". It keeps working, but new programs should use the command.
func ReadRecent(ctx context.Context, db *pgx.Conn, after time.Time, limit int) ([]Processed, error) {
	return inspect.ReadRecent(ctx, db, after, limit)
}

// CheckConsumer returns an error that wraps ErrConsumer if the consumer exists and a worker would reject it.
//
// Deprecated: this exists for the command "jetbox doctor". It keeps working, but new programs should use the command.
func CheckConsumer(ctx context.Context, js jetstream.JetStream, stream, consumer string) (*jetstream.ConsumerInfo, error) {
	return streams.CheckConsumer(ctx, js, stream, consumer)
}
