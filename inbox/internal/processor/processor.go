// Package processor runs batches of messages until each message is settled: committed and acknowledged, scheduled for
// redelivery, or made a dead letter.
package processor

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/jetboxhq/jetbox/inbox/internal/call"
	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/metrics"
	"github.com/jetboxhq/jetbox/inbox/internal/queue"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/inbox/internal/successors"
	"github.com/jetboxhq/jetbox/inbox/internal/transact"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Processor runs the batches of one queue. Run may be called concurrently. All exported fields are required.
type Processor struct {
	Queue      *queue.Queue
	Outside    *queue.Queue // receives the messages whose handlers run outside of a transaction; if nil, this Processor runs them
	Broker     Broker
	Postgres   *transact.Postgres
	Inbox      store.Store
	Calls      *call.Calls
	Successors *successors.Successors
	Suspect    *SuspectLock
	Memory     *semaphore.Weighted // limits the total bytes of the queue's payloads that are too large for NATS
	Postpone   time.Duration       // the minimum redelivery delay for messages that cannot be settled now
	Metrics    *metrics.Metrics
	Log        *slog.Logger
	Open       context.Context // no new work starts once this context is done
	Serving    context.Context // done when the worker begins to shut down
	Drain      time.Duration   // how long the shutdown may take

	// BeforeBatch is called before each batch. An error is treated as an outage of Postgres.
	BeforeBatch func(context.Context) error
	// AfterParking is called for each message that has been moved to Postgres, with the time until it is due.
	AfterParking func(delay time.Duration)
	// AfterFailure is called for each delivery that has failed or was deferred, after the COMMIT.
	AfterFailure func(context.Context, *delivery.Delivery)

	ahead    lookahead
	failures group // records failed attempts, for each of which a transaction of its own would cost several times as much
}

// Broker receives the outcome of each message. It may ignore repeated calls for the same delivery.
type Broker interface {
	Ack(ctx context.Context, d *delivery.Delivery, outcome string)
	Terminate(ctx context.Context, d *delivery.Delivery, outcome, reason string)
	Redeliver(ctx context.Context, d *delivery.Delivery, outcome string, delay time.Duration)
	GiveBack(ctx context.Context, ds []*delivery.Delivery, delay time.Duration)
}

// Run processes batches until the context Open is done. A failed attempt is recorded in the background while the next batch starts.
func (p *Processor) Run(ctx context.Context) {
	var recording sync.WaitGroup
	defer recording.Wait()
	for batch := p.Queue.Take(p.Open.Done()); batch != nil; batch = p.Queue.Take(p.Open.Done()) {
		own, unstarted, err := p.process(ctx, batch)
		p.Queue.Vacate(batch[0])
		if errors.Is(err, errUnrecorded) {
			recording.Go(func() { p.finish(ctx, own, p.recordFailure(ctx, own[0])) })
			continue
		}
		delay := cancellationDelay(own)
		p.finish(ctx, own, err, unstarted...)
		if delay > 0 {
			wait.Sleep(p.Serving, delay)
		}
	}
}

// cancellationDelay slows the worker down while a bulk cancellation has paused the messages of batch. Moving a whole backlog to
// Postgres would compete with the cancellation, and the messages can be skipped much faster once the cancellation has committed.
func cancellationDelay(batch []*delivery.Delivery) time.Duration {
	n := len(delivery.Those(batch, func(d *delivery.Delivery) bool { return !d.WasPassedOn() && d.BeingCancelled }))
	return min(time.Duration(n)*5*time.Millisecond, 2*time.Second)
}

// finish unblocks the messages that are queued behind batch, and returns its unstarted messages to the queue. If err is not nil, it
// postpones all unsettled deliveries instead.
func (p *Processor) finish(ctx context.Context, batch []*delivery.Delivery, err error, unstarted ...*delivery.Delivery) {
	if err != nil {
		p.postpone(ctx, batch, err)
		unstarted = nil
	}
	p.ahead.forget(batch)
	p.Queue.Finish(batch, unstarted...)
	if len(unstarted) > 0 {
		p.giveBackIfClosed(ctx)
	}
}

// giveBackIfClosed is called after messages have returned to the queue, which the stopping worker may already have emptied.
func (p *Processor) giveBackIfClosed(ctx context.Context) {
	if p.Open.Err() != nil {
		p.HandOver(ctx, p.Queue.Empty())
	}
}

// HandOver gives up messages that this worker will not run. They return to their source: NATS or Postgres.
func (p *Processor) HandOver(ctx context.Context, ds []*delivery.Delivery) {
	p.Broker.GiveBack(ctx, ds, delivery.Handover)
}

// process runs batch. It returns the messages that still belong to the batch, and the subset that has to go back to the queue, where any
// free processor can take it. It returns an error if processing cannot continue at the moment.
func (p *Processor) process(ctx context.Context, batch []*delivery.Delivery) (own, unstarted []*delivery.Delivery, err error) {
	if err := p.Postgres.Insist(p.Open, func() error { return verdict.AsOutage(p.BeforeBatch(ctx)) }); err != nil {
		return batch, nil, err
	}
	switch d := batch[0]; {
	case p.Open.Err() != nil:
		return batch, nil, transact.ErrHalt
	case len(batch) == 1 && d.IsIsolated() && p.Outside != nil:
		return batch, nil, p.runOwn(ctx, d)
	case isLoneJob(batch):
		return batch, nil, p.processJob(ctx, d)
	}
	return p.processBatch(ctx, batch)
}

// runOwn runs a message that cannot share a transaction, or moves it to the Outside queue if it is an external call. While a handler is
// busy, its external calls are put into the queue of batches, so that one transaction can defer many of them. Once the handler has
// recovered, they must run individually again.
func (p *Processor) runOwn(ctx context.Context, d *delivery.Delivery) error {
	if p.Outside == nil || !d.RunsOutside() {
		return p.runChain(ctx, d)
	}
	d.PassOn()
	p.Outside.Put(d)
	return nil
}

// postpone returns the unsettled deliveries of batch to NATS: immediately if the worker is stopping, and otherwise with
// a delay.
func (p *Processor) postpone(ctx context.Context, batch []*delivery.Delivery, err error) {
	batch = delivery.Those(batch, func(d *delivery.Delivery) bool { return p.Outside == nil || !d.WasPassedOn() })
	if p.Open.Err() != nil || errors.Is(err, errInterrupted) {
		if p.Postgres.HasFailed() && !errors.Is(err, errInterrupted) && len(batch) == 1 && batch[0].Finished && batch[0].Failure == nil {
			p.Log.LogAttrs(ctx, slog.LevelWarn, "Postgres was unavailable during the shutdown, so a finished call could not be recorded and will be repeated", batch[0].Attrs(err)...)
		} else if ctx.Err() != nil && !errors.Is(err, errOpenAnswer) || errors.Is(err, errInterrupted) {
			p.Log.LogAttrs(ctx, slog.LevelWarn, "a handler was interrupted by shutdown, and its jobs will be redelivered: "+
				"increase SHUTDOWN_TIMEOUT (in Go, DrainTimeout) to let it finish",
				slog.String("subject", batch[0].Subject()), slog.Int("messages", len(batch)))
		}
		p.HandOver(ctx, batch)
		return
	}
	if errors.Is(err, errOtherSuspect) {
		p.Broker.GiveBack(ctx, batch, 2*delivery.AskAgain)
		return
	}
	level := slog.LevelError
	if errors.Is(err, transact.ErrHalt) {
		level = slog.LevelDebug // Insist has already logged the cause
	}
	p.Log.LogAttrs(ctx, level, "could not process a batch, so its jobs will be redelivered", slog.Int("batch", len(batch)), slog.Any("error", err))
	p.Broker.GiveBack(ctx, batch, p.Postpone+rand.N(4*p.Postpone))
}
