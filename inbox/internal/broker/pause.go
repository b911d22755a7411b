package broker

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go/jetstream"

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
	paused, err := b.cfg.Registry.IsPaused(ctx, b.cfg.Consumer)
	if err != nil || paused || !info.Paused {
		return paused, err
	}
	if embedded, err := b.cfg.Registry.IsEmbedded(ctx); err != nil || !embedded {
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
	paused, err := c.cfg.Registry.IsPaused(ctx, c.cfg.Consumer)
	if err != nil {
		c.cfg.Log.LogAttrs(ctx, slog.LevelDebug, "could not check whether the queue is paused, will retry", slog.Any("error", err))
	} else if was := c.paused.Swap(paused); paused && !was {
		wait.Signal(c.enough)
	}
}
