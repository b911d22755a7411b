package store

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/streams"
)

// Consumers records which durable consumers of one stream have workers.
type Consumers struct {
	DB     database.DB
	Stream string
}

const seeSQL = `SELECT jetbox.see_consumer($1, $2)`

// Register notes that a worker works for consumer now. The relay compares what it published with the consumer's inbox.
func (c Consumers) Register(ctx context.Context, consumer string) error {
	return database.Transact(ctx, c.DB, func(tx pgx.Tx) error {
		return database.Exec(ctx, tx, "register the consumer", seeSQL, c.Stream, consumer)
	})
}

const ownerSQL = `SELECT installation, place FROM jetbox.owner()`

// Owner returns what names the database in the metadata of its consumers.
func (c Consumers) Owner(ctx context.Context) (o streams.Owner, err error) {
	if err := c.DB.QueryRow(ctx, ownerSQL).Scan(&o.Installation, &o.Place); err != nil {
		return o, fmt.Errorf("ask which database this is: %w", err)
	}
	return o, nil
}

const copiedFromSQL = `SELECT jetbox.copied_from()`

// CopiedFrom names the cluster of the original if the database was copied, and no relay has led there since.
func (c Consumers) CopiedFrom(ctx context.Context) (cluster string, err error) {
	if err := c.DB.QueryRow(ctx, copiedFromSQL).Scan(&cluster); err != nil {
		return "", fmt.Errorf("ask whether this database is a copy: %w", err)
	}
	return cluster, nil
}

const formerSQL = `SELECT stream, consumer FROM jetbox.former_consumers()`

// Former returns the consumers of each stream that jetbox.yaml no longer names.
func (c Consumers) Former(ctx context.Context) (map[string][]string, error) {
	former := map[string][]string{}
	var stream, consumer string
	rows, _ := c.DB.Query(ctx, formerSQL) // its error comes from the rows again
	_, err := pgx.ForEachRow(rows, []any{&stream, &consumer}, func() error {
		former[stream] = append(former[stream], consumer)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("ask for consumers of former streams: %w", err)
	}
	return former, nil
}

const unseenSQL = `SELECT jetbox.unseen($1, $2)`

// Unseen returns how long ago a worker last registered for consumer, or nil if none ever has.
func (c Consumers) Unseen(ctx context.Context, consumer string) (unseen *time.Duration, err error) {
	if err := c.DB.QueryRow(ctx, unseenSQL, c.Stream, consumer).Scan(&unseen); err != nil {
		return nil, fmt.Errorf("ask who works for %s: %w", consumer, err)
	}
	return unseen, nil
}

const takeOverSQL = `SELECT jetbox.take_over($1, $2, $3)`

// TakeOver notes that consumer is new, and gets the messages of the stream after floor: other workers may still have some
// of them in hand.
func (c Consumers) TakeOver(ctx context.Context, consumer string, floor uint64) error {
	return database.Transact(ctx, c.DB, func(tx pgx.Tx) error {
		return database.Exec(ctx, tx, "note that the consumer is new", takeOverSQL, c.Stream, consumer, int64(floor))
	})
}
