package store

import (
	"context"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/streams"
)

// Consumers records which durable consumers of one stream have workers.
type Consumers struct {
	DB     database.DB
	Stream string
}

const ownerSQL = `SELECT installation, place FROM jetbox.owner()`

// Owner returns the identity of the database, which is stored in the metadata of its consumers.
func (c Consumers) Owner(ctx context.Context) (o streams.Owner, err error) {
	if err := c.DB.QueryRow(ctx, ownerSQL).Scan(&o.Installation, &o.Place); err != nil {
		return o, fmt.Errorf("read the database's identity: %w", err)
	}
	return o, nil
}

// ReadCopy implements [broker.Registry].
func (c Consumers) ReadCopy(ctx context.Context, o streams.Owner, nc *nats.Conn) (streams.Copy, error) {
	return o.ReadCopy(ctx, c.DB, nc)
}

const formerSQL = `SELECT stream, consumer FROM jetbox.former_consumers()`

// Former returns the consumers of each stream that has been removed from jetbox.yaml.
func (c Consumers) Former(ctx context.Context) (map[string][]string, error) {
	former := map[string][]string{}
	var stream, consumer string
	rows, _ := c.DB.Query(ctx, formerSQL) // ForEachRow returns the query's error
	_, err := pgx.ForEachRow(rows, []any{&stream, &consumer}, func() error {
		former[stream] = append(former[stream], consumer)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list the consumers of removed streams: %w", err)
	}
	return former, nil
}

const unseenSQL = `SELECT jetbox.unseen($1, $2)`

// Unseen returns how long ago a worker last registered for consumer, or nil if none ever has.
func (c Consumers) Unseen(ctx context.Context, consumer string) (unseen *time.Duration, err error) {
	if err := c.DB.QueryRow(ctx, unseenSQL, c.Stream, consumer).Scan(&unseen); err != nil {
		return nil, fmt.Errorf("check when consumer %s last had a worker: %w", consumer, err)
	}
	return unseen, nil
}

const takeOverSQL = `SELECT jetbox.take_over($1, $2, $3)`

// TakeOver records that consumer is new, and that it receives the messages whose stream sequence is greater than the
// argument floor. Other workers may still be processing some of these messages.
func (c Consumers) TakeOver(ctx context.Context, consumer string, floor uint64) error {
	return database.Transact(ctx, c.DB, func(tx pgx.Tx) error {
		return database.Exec(ctx, tx, "record the new consumer", takeOverSQL, c.Stream, consumer, int64(floor))
	})
}

// Lock implements [broker.Registry]. The statement commits without another round trip, so a frozen worker cannot block the others.
func (c Consumers) Lock(ctx context.Context, holder uuid.UUID) (locked bool, err error) {
	// The ID is sent as text, because pgx would cache a slow encoding for uuid.UUID.
	err = c.DB.QueryRow(ctx, `SELECT jetbox.lock_consumers($1, $2)`, c.Stream, holder.String()).Scan(&locked)
	if err != nil && database.Code(err) != "40001" { // under a stricter isolation level, a conflict is a serialization failure
		return false, fmt.Errorf("lock the stream's consumers: %w", err)
	}
	return locked && err == nil, nil
}

// Unlock implements [broker.Registry].
func (c Consumers) Unlock(ctx context.Context, holder uuid.UUID) error {
	return database.Exec(ctx, c.DB, "unlock the stream's consumers", `SELECT jetbox.unlock_consumers($1)`, holder.String())
}
