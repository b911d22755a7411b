package broker

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox/internal/layout"
)

var (
	// ErrDisplaced means that the worker has nothing to receive, because other consumers have all of its subjects.
	ErrDisplaced = errors.New("workers with another configuration receive all of this queue's subjects through other consumers")
	// ErrChanged means that the consumer has been changed, or must be changed. The worker must reconnect.
	ErrChanged = errors.New("the consumer has changed")
)

// A worker renews its declaration at these intervals. declare_queue in migrations/functions/declarations.sql sets the
// corresponding expiry times.
const (
	// RenewContested applies while workers with conflicting configurations are running.
	RenewContested = 2 * time.Second
	renewSettled   = time.Minute
)

// plan is the configuration that the declarations require of this worker's consumer.
type plan struct {
	layout.Consumer
	Declared
}

// readPlan renews the worker's declaration, and derives the consumer's configuration.
func (b *Broker) readPlan(ctx context.Context, js jetstream.JetStream) (p plan, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if p.Declared, err = b.cfg.Declare(ctx); err != nil {
		return p, err
	}
	p.Consumer = layout.Derive(b.cfg.Consumer, p.All, p.Overdue, true)
	// Check the retention policy only if it matters, because the worker may lack the permission to read it from NATS.
	if shared := layout.Derive(b.cfg.Consumer, p.All, p.Overdue, false); !shared.Equal(p.Consumer) && !b.isWorkQueue(ctx, js, p) {
		p.Consumer = shared
	}
	return p, nil
}

// isWorkQueue reports whether the stream is a work queue. It returns false if neither Postgres nor NATS can tell.
func (b *Broker) isWorkQueue(ctx context.Context, js jetstream.JetStream, p plan) bool {
	if p.WorkQueue != nil {
		return *p.WorkQueue
	}
	if b.workQueue == nil {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		s, err := js.Stream(ctx, b.cfg.Stream)
		if err != nil {
			return false
		}
		b.workQueue = new(s.CachedInfo().Config.Retention == jetstream.WorkQueuePolicy)
	}
	return *b.workQueue
}

func (p plan) renewAfter() time.Duration {
	if p.Contested {
		return RenewContested
	}
	return renewSettled
}
