package store

import (
	"context"
	"fmt"
)

const isPausedSQL = `SELECT jetbox.queue_paused_until($1, $2) IS NOT NULL`

// IsPaused implements [broker.Registry].
func (c Consumers) IsPaused(ctx context.Context, consumer string) (paused bool, err error) {
	if err := c.DB.QueryRow(ctx, isPausedSQL, c.Stream, consumer).Scan(&paused); err != nil {
		return false, fmt.Errorf("check whether the queue is paused: %w", err)
	}
	return paused, nil
}

const isEmbeddedSQL = `SELECT jetbox.nats_is_embedded()`

// IsEmbedded implements [broker.Registry].
func (c Consumers) IsEmbedded(ctx context.Context) (embedded bool, err error) {
	if err := c.DB.QueryRow(ctx, isEmbeddedSQL).Scan(&embedded); err != nil {
		return false, fmt.Errorf("check whether NATS is embedded: %w", err)
	}
	return embedded, nil
}
