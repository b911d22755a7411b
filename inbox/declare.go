package inbox

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
)

// declaration returns the part of the declaration that is common to all queues of a worker. Defaults must already have been applied to
// c. scope is the value that FilterSubjects had before that.
func (c WorkerConfig) declaration(handlers []Handler, scope []string) store.Declaration {
	d := store.Declaration{
		Stream: c.Stream, Program: c.Consumer, Scope: scope, Fallback: c.Fallback,
		AckWait: store.Interval(c.AckWait), Timeout: store.Interval(c.UnhandledTimeout),
	}
	if len(scope) == 0 {
		d.Scope = []string{">"}
	}
	for _, h := range handlers {
		d.Known = append(d.Known, h.Subject())
		for _, pattern := range h.events {
			d.Listeners = append(d.Listeners, store.Listener{Subject: h.Subject(), Pattern: pattern})
		}
	}
	c.OnlyQueues = nil // processes that run different queues of one configuration agree with each other
	hash := sha256.Sum256(nil)
	for _, p := range c.planQueues(handlers) {
		d.Consumers = append(d.Consumers, p.cfg.Consumer)
		hash = sha256.Sum256(fmt.Append(hash[:], p.cfg.Consumer, p.cfg.FilterSubjects, p.handled, c.AckWait, c.Fallback, d.Listeners))
	}
	d.Config = fmt.Sprintf("%x", hash[:8])
	return d
}

// declaration completes the worker's declaration for this queue.
func (p queuePlan) declaration(d store.Declaration) *store.Declaration {
	d.Worker, d.Consumer, d.Filters = uuid.New(), p.cfg.Consumer, p.cfg.FilterSubjects
	d.Handled, d.Subjects = p.handled, wildcard.Pattern(p.handled)
	for _, h := range p.handlers {
		if h.spec.Outside && h.spec.Then+h.spec.OnDeclined != "" {
			d.Chained = append(d.Chained, h.Subject())
		}
	}
	return &d
}

// register records that the worker is starting, and gives each handler the prefix of its idempotency keys.
func (w *queueWorker) register(ctx context.Context, dryRun bool) error {
	prefixes, err := w.declaration.Register(ctx, w.postgres.Pool, dryRun)
	if err != nil || dryRun {
		return err
	}
	for _, h := range w.admission.Handlers {
		h.KeyPrefix = cmp.Or(prefixes[h.Subject], w.declaration.Program)
	}
	return nil
}

// declareWithoutStream stores the declaration of a queue whose stream does not exist yet. The leader then defers the queue's messages
// until a relay that declares the stream takes over.
func (w *queueWorker) declareWithoutStream(ctx context.Context) error {
	w.declaration.Streamless = true
	defer func() { w.declaration.Streamless = false }()
	_, err := w.declaration.Declare(ctx, w.postgres.Pool)
	return err
}

// withdraw lets the other workers take over the queue's subjects.
func (w *queueWorker) withdraw(ctx context.Context) {
	if w.declaration.Since == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	if err := w.declaration.Withdraw(ctx, w.postgres.Pool); err != nil {
		w.log.LogAttrs(ctx, slog.LevelDebug, "could not withdraw this worker's handlers, so other workers will notice later that it has stopped", slog.Any("error", err))
	}
	w.declaration.Since = nil
}
