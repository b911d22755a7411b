package broker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox/internal/layout"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/wait"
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

// Follow renews the worker's declaration until ctx is done. It returns ErrChanged as soon as the declarations require another
// configuration of the consumer than when c was opened.
func (b *Broker) Follow(ctx context.Context, c *Connection) error {
	for p := c.plan; wait.Sleep(ctx, p.renewAfter()); {
		if c.Check() != nil {
			p.Contested = true // a worker that cannot receive messages must not keep subjects from other workers, so check again soon
			continue
		}
		next, err := b.readPlan(ctx, c.js)
		switch {
		case err == nil && !next.Equal(c.plan.Consumer):
			return ErrChanged
		case err == nil:
			p = next
		case ctx.Err() == nil:
			b.cfg.Log.LogAttrs(ctx, slog.LevelDebug, "could not renew the worker's declaration, will retry", slog.Any("error", err))
			p.Contested = true
		}
	}
	return nil
}

func (p plan) renewAfter() time.Duration {
	if p.Contested {
		return RenewContested
	}
	return renewSettled
}

// filtersFor returns the subjects that a consumer must have, given those that it has now. Workers of the previous release
// declare no subjects, so the consumer keeps its subjects while they use it, unless another consumer needs them.
func (p plan) filtersFor(consumer string, have []string) []string {
	if !slices.Contains(p.Outdated, consumer) {
		return p.Filters
	}
	outdated := layout.Declaration{Consumer: consumer, Filters: have, Live: true}
	return layout.Derive(consumer, append(slices.Clone(p.All), outdated), p.Overdue, p.WorkQueue != nil && *p.WorkQueue).Filters
}

// useAsItIs is called when the consumer could not be changed because of cause. If NATS has refused the change or ignored it
// for lack of permission, and this worker does not need the change, useAsItIs returns the existing consumer. A mistake in another
// worker's configuration then does not stop this worker. In all other cases it returns cause.
func (b *Broker) useAsItIs(ctx context.Context, js jetstream.JetStream, p plan, cause error) (jetstream.Consumer, error) {
	if !errors.Is(cause, ErrConsumer) && !errors.Is(cause, context.DeadlineExceeded) {
		return nil, cause
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	c, err := js.Consumer(ctx, b.cfg.Stream, b.cfg.Consumer)
	if err != nil {
		return nil, cause
	}
	info := c.CachedInfo()
	if len(unfit(info.Config)) > 0 || b.checkOwner(info) != nil || streams.Gained(streams.Filters(info.Config), layout.Intersect(p.Filters, b.cfg.FilterSubjects)) {
		return nil, cause
	}
	b.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "could not adapt the consumer to the other workers, so this worker is using it unchanged",
		slog.Any("error", fmt.Errorf("set the subjects %v: %w", p.Filters, cause)))
	return c, nil
}
