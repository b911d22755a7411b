package store

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/broker"
	"github.com/jetboxhq/jetbox/internal/database"
)

const pausesSQL = `SELECT own, filters, until FROM jetbox.pauses($1, $2)`

// Pauses implements [broker.Registry].
func (c Consumers) Pauses(ctx context.Context, consumer string) ([]broker.Pause, error) {
	return database.Collect[broker.Pause](ctx, c.DB, "look up pauses", pausesSQL, c.Stream, consumer)
}

const adoptPauseSQL = `SELECT jetbox.adopt_pause($1, $2, $3, $4)`

// AdoptPause implements [broker.Registry].
func (c Consumers) AdoptPause(ctx context.Context, consumer string, p broker.Pause) error {
	return database.Transact(ctx, c.DB, func(tx pgx.Tx) error {
		return database.Exec(ctx, tx, "record that the consumer is paused", adoptPauseSQL, c.Stream, consumer, p.Until, p.Filters)
	})
}

const isEmbeddedSQL = `SELECT jetbox.nats_is_embedded()`

// IsEmbedded implements [broker.Registry].
func (c Consumers) IsEmbedded(ctx context.Context) (embedded bool, err error) {
	if err := c.DB.QueryRow(ctx, isEmbeddedSQL).Scan(&embedded); err != nil {
		return false, fmt.Errorf("check whether NATS is embedded: %w", err)
	}
	return embedded, nil
}
