package broker

import (
	"context"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// isNamedQueue reports whether the consumer belongs to a queue other than the default one.
func (b *Broker) isNamedQueue() bool { return b.cfg.DefaultConsumer != b.cfg.Consumer }

// checkWorkQueue rejects a named queue on a stream that retains acknowledged messages. The queue's consumer would start at
// the beginning of such a stream, and rerun messages that the default queue has already processed.
func (b *Broker) checkWorkQueue(ctx context.Context, js jetstream.JetStream) error {
	if !b.isNamedQueue() {
		return nil
	}
	s, err := js.Stream(ctx, b.cfg.Stream)
	if err != nil {
		return fmt.Errorf("consumer: look up stream %s: %w", b.cfg.Stream, err)
	}
	if s.CachedInfo().Config.Retention != jetstream.WorkQueuePolicy {
		return fmt.Errorf("%w %s: named queues need a stream with retention workqueue, but stream %s has a different retention policy: declare it as a work queue (in Go, Retention: jetstream.WorkQueuePolicy), or remove the queues",
			streams.ErrConsumer, b.cfg.Consumer, b.cfg.Stream)
	}
	return nil
}
