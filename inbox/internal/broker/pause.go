package broker

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// A queue's pause is stored in Postgres, and is enforced by the worker, which checks it before it starts a message
// (migrations/functions/pauses.sql). This file only keeps the worker from fetching messages that it would have to park.

// readPause reports whether all subjects of the queue are paused. If they are not, it also ends any pause in an embedded NATS server,
// which may have been stopped when the queue was resumed. An external server is left alone, because its operator may pause consumers
// with other tools.
func (b *Broker) readPause(ctx context.Context, js jetstream.JetStream, info *jetstream.ConsumerInfo) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	paused, err := b.cfg.isPaused(ctx)
	if err != nil || paused || !info.Paused {
		return paused, err
	}
	if embedded, err := database.Value[bool](ctx, b.cfg.DB, "check whether NATS is embedded", `SELECT jetbox.nats_is_embedded()`); err != nil || !embedded {
		return false, err
	}
	if _, err := js.ResumeConsumer(ctx, b.cfg.Stream, b.cfg.Consumer); err != nil {
		return false, fmt.Errorf("resume the consumer in NATS: %w", err)
	}
	return false, nil
}

// followPause updates c.paused. It queries Postgres only during a pause, or after the worker has parked a message.
func (c *Connection) followPause(ctx context.Context) {
	if !c.hasParked.Swap(false) && !c.paused.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	paused, err := c.cfg.isPaused(ctx)
	if err != nil {
		c.cfg.Log.LogAttrs(ctx, slog.LevelDebug, "could not check whether the queue is paused, will retry", slog.Any("error", err))
	} else if was := c.paused.Swap(paused); paused && !was {
		wait.Signal(c.enough)
	}
}

// isPaused reports whether all subjects of the consumer are covered by pauses of queues.
func (c Config) isPaused(ctx context.Context) (bool, error) {
	return database.Value[bool](ctx, c.DB, "check whether the queue is paused", `SELECT jetbox.queue_paused_until($1, $2) IS NOT NULL`, c.Stream, c.Consumer)
}
