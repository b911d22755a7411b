// Package processor runs batches of messages until each message is settled: committed and acknowledged, scheduled for
// redelivery, or made a dead letter.
package processor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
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

// Processor runs the batches of one queue. Run may be called concurrently. All fields are required.
type Processor struct {
	Queue      *queue.Queue
	Outside    *queue.Queue // receives the messages whose handlers run outside of a transaction; if nil, this Processor runs them
	Broker     Broker
	Postgres   *transact.Postgres
	Inbox      store.Store
	Calls      *call.Calls
	Successors *successors.Successors
	Bounds     *Bounds       // shared by all of the queue's processors
	Postpone   time.Duration // the minimum redelivery delay for messages that cannot be settled now
	Metrics    *metrics.Metrics
	Log        *slog.Logger
	Open       context.Context // no new work starts once this context is done
	Serving    context.Context // done when the worker begins to shut down
	Drain      time.Duration   // how long the shutdown may take
	HasParked  *atomic.Bool    // set after paused messages have been moved to Postgres

	// BeforeBatch is called before each batch. An error is treated as an outage of Postgres.
	BeforeBatch func(context.Context) error
	// AfterFailure is called for each delivery that has failed or was deferred, after the COMMIT.
	AfterFailure func(context.Context, *delivery.Delivery)
}

// Broker receives the outcome of each message. It may ignore repeated calls for the same delivery.
type Broker interface {
	Ack(ctx context.Context, d *delivery.Delivery, outcome string)
	Terminate(ctx context.Context, d *delivery.Delivery, outcome, reason string)
	Redeliver(ctx context.Context, d *delivery.Delivery, outcome string, delay time.Duration)
	GiveBack(ctx context.Context, ds []*delivery.Delivery, delay time.Duration)
}

// Bounds protects the worker's process from messages that could crash it or exhaust its memory.
type Bounds struct {
	suspect *SuspectLock
	memory  *semaphore.Weighted // limits the total bytes of payloads that are too large for NATS
}

// NewBounds returns the Bounds of one queue.
func NewBounds(suspect *SuspectLock) *Bounds {
	return &Bounds{suspect: suspect, memory: semaphore.NewWeighted(largestPayload)}
}

// Run processes batches until the context Open is done. It calls the function "after" when each batch has ended.
func (p *Processor) Run(ctx context.Context, after func()) {
	for batch := p.Queue.Take(p.Open.Done()); batch != nil; batch = p.Queue.Take(p.Open.Done()) {
		err := p.process(ctx, batch)
		delay := cancellationDelay(batch)
		p.finish(ctx, batch, err)
		after()
		if delay > 0 {
			wait.Sleep(p.Serving, delay)
		}
	}
}

// cancellationDelay slows the worker down while a bulk cancellation has paused the messages of batch. Moving a whole backlog to
// Postgres would compete with the cancellation, and the messages can be skipped much faster once the cancellation has committed.
func cancellationDelay(batch []*delivery.Delivery) time.Duration {
	n := len(delivery.Those(batch, func(d *delivery.Delivery) bool { return !d.PassedOn && d.BeingCancelled }))
	return min(time.Duration(n)*5*time.Millisecond, 2*time.Second)
}

// finish unblocks the messages that are queued behind batch. If err is not nil, it first postpones the unsettled deliveries.
func (p *Processor) finish(ctx context.Context, batch []*delivery.Delivery, err error) {
	if err != nil {
		p.postpone(ctx, batch, err)
	}
	surplus := delivery.Those(batch, func(d *delivery.Delivery) bool { return err == nil && d.Surplus })
	for _, d := range surplus {
		d.Surplus, d.BatchBegan = false, time.Time{}
	}
	p.Queue.Finish(batch, surplus...)
	if len(surplus) > 0 && p.Open.Err() != nil { // the stopping worker may already have emptied the queue
		p.Broker.GiveBack(ctx, p.Queue.Empty(), delivery.Handover)
	}
}

// longBatch is how long a batch may keep starting messages. It is reached if a handler has become slower since the batch was formed.
const longBatch = 3 * time.Second

// withoutSurplus returns the remaining messages that a batch should still run. After longBatch, it marks the messages that
// have not been tried as Surplus and omits them, so that they can be spread over all processors.
func withoutSurplus(ds []*delivery.Delivery) []*delivery.Delivery {
	if len(ds) == 0 || ds[0].BatchBegan.IsZero() || time.Since(ds[0].BatchBegan) < longBatch {
		return ds
	}
	for i, d := range slices.Backward(ds) {
		if d.Called || d.CallFailed || d.PassedOn {
			return ds[:i+1]
		}
		d.Surplus = true
	}
	return nil
}

// process settles every delivery of batch. It returns an error if processing cannot continue at the moment.
func (p *Processor) process(ctx context.Context, batch []*delivery.Delivery) error {
	if err := p.Postgres.Insist(p.Open, func() error { return verdict.AsOutage(p.BeforeBatch(ctx)) }); err != nil {
		return err
	}
	if now := time.Now(); len(batch) > 1 {
		for _, d := range batch {
			d.BatchBegan = now
		}
	}
	for len(batch) > 0 {
		var careful, first, copies []*delivery.Delivery
		seen := make(map[uuid.UUID]bool, len(batch))
		for _, d := range batch {
			switch {
			case seen[d.Env.ID]: // another delivery of the same message
				copies = append(copies, d)
			case d.Redelivered() || d.Finished:
				// Keep redelivered and finished messages out of the transaction of the new messages. A redelivered
				// message may fail again and abort that transaction. A finished message already has its result, and
				// only needs to be recorded.
				careful = append(careful, d)
			default:
				first = append(first, d)
			}
			seen[d.Env.ID] = true
		}
		if len(first) == 1 && !first[0].HasTurn() { // a single message gains nothing from running without savepoints
			careful, first = append(careful, first...), nil
		}
		if err := p.runFrom(ctx, transact.WithSavepoints, careful); err != nil {
			return err
		}
		if err := p.runFrom(ctx, transact.Together, first); err != nil {
			return err
		}
		for _, d := range delivery.Those(batch, func(d *delivery.Delivery) bool { return !d.PassedOn && d.Blocked }) {
			d.Blocked = false
			if err := p.runFrom(ctx, transact.Alone, []*delivery.Delivery{d}); err != nil {
				return err
			}
		}
		batch = copies
	}
	return nil
}

// runFrom runs ds in the given mode. If a transaction fails, none of its messages has had an effect, so they run again
// in the next mode:
//
// 1. Together: one transaction for all messages, without savepoints. Most messages succeed, and one COMMIT for hundreds
// of them is cheap. If one fails, Postgres aborts the whole transaction.
// 2. WithSavepoints: one transaction with a savepoint before each call. A failed message is rolled back alone, and the
// rest commit. The transaction can still fail as a whole, if a message breaks the connection or a deferred constraint
// fails at the COMMIT. The error then does not identify the message.
// 3. Alone: one transaction per message, so that a failure affects no other message.
//
// A handler may therefore be called several times for a message, but only the effects of one call are committed. Messages
// that are marked as Blocked are not run again here, so the caller must run them.
func (p *Processor) runFrom(ctx context.Context, mode transact.Mode, ds []*delivery.Delivery) error {
	for len(ds) > 0 {
		if p.Open.Err() != nil {
			return transact.ErrHalt
		}
		if mode == transact.Alone {
			if err := p.runChain(ctx, ds[0]); err != nil {
				return err
			}
			ds = withoutSurplus(ds[1:])
			continue
		}
		now, later := p.Successors.LeaveRoom(ds)
		t, err := p.transact(ctx, mode, now)
		switch {
		case errors.Is(err, transact.ErrHalt):
			return err
		case errors.Is(err, transact.ErrDeferredBlocked):
			err = p.findBlocked(ctx, t.Undone)
		case err != nil:
			p.Metrics.Rollbacks.Inc()
			err = p.runFrom(ctx, t.Mode+1, delivery.Those(t.Undone, func(d *delivery.Delivery) bool { return !d.Blocked }))
		default:
			err = p.runFrom(ctx, transact.Alone, p.passOn(t.SetAside))
		}
		if err != nil {
			return err
		}
		ds = withoutSurplus(append(t.Unstarted, later...))
	}
	return nil
}

// findBlocked is called after a deferred constraint of ds has waited for a lock. It runs each message separately, and marks a
// message as Blocked if it waits for a lock again.
func (p *Processor) findBlocked(ctx context.Context, ds []*delivery.Delivery) error {
	p.Metrics.Rollbacks.Inc()
	for _, d := range ds {
		if d.Blocked = d.Blocked || len(ds) == 1; d.Blocked {
			continue
		}
		d.MayBlock, d.Called = true, false
		began := time.Now()
		if err := p.runFrom(ctx, transact.WithSavepoints, []*delivery.Delivery{d}); err != nil {
			return err
		}
		if d.Blocked {
			d.Handler.Judge.LockWaits.Waited(time.Since(began))
		}
	}
	return nil
}

// passOn moves external calls to the Outside queue and returns the remaining deliveries. While a handler is busy, its
// external calls are put into this Processor's queue of batches, so that one transaction can defer many of them. Once
// the handler has recovered, they must run individually again.
func (p *Processor) passOn(ds []*delivery.Delivery) (here []*delivery.Delivery) {
	for _, d := range ds {
		if p.Outside != nil && d.RunsOutside() {
			d.PassedOn, d.MayBeEarly = true, true // another copy may start while this one is queued
			p.Outside.Put(d)
		} else {
			here = append(here, d)
		}
	}
	return here
}

// transact runs ds in one transaction, and settles them if it commits.
func (p *Processor) transact(ctx context.Context, mode transact.Mode, ds []*delivery.Delivery) (t *transact.Transaction, err error) {
	if slices.ContainsFunc(ds, (*delivery.Delivery).MayRunInTransaction) {
		release, err := p.Postgres.Share.Acquire(p.Open)
		if err != nil {
			return nil, transact.ErrHalt
		}
		defer release()
	}
	var overhead time.Duration
	err = p.Postgres.Insist(p.Open, func() error {
		beginning := time.Now()
		t, err = p.Postgres.Begin(ctx, p.Inbox, p.Calls, mode, ds)
		overhead = time.Since(beginning)
		return verdict.AsOutage(err)
	})
	if err != nil {
		// The error is ErrHalt, so runFrom does not use the nil transaction.
		return nil, err
	}
	for _, d := range ds {
		d.Next = nil
	}
	start := time.Now()
	enough := func() bool { return time.Since(start) > successors.SlowBatch || p.Open.Err() != nil }
	todo, later := p.Successors.LeaveRoom(t.Triage(ds))
	t.Unstarted = later
	if mode != transact.Alone {
		along, settled, failure := p.Successors.TakeAlong(ctx, t.Tx, todo)
		if len(along) > 0 {
			t.KeepLocks()
		}
		todo, t.Finished, err = append(todo, along...), append(t.Finished, settled...), failure
	}
	if err == nil {
		err = p.excludeOtherAnswers(ctx, t.Tx, todo)
	}
	if err == nil {
		err = t.Run(ctx, todo, enough)
	}
	var s *settlement
	if err == nil {
		committing := time.Now()
		s, err = p.commit(ctx, t)
		p.Queue.ObserveOverhead(overhead + time.Since(committing))
	}
	if err != nil {
		err = t.Undo(ctx, ds, err)
		p.Postgres.Renew(err)
		if ctx.Err() != nil {
			err = fmt.Errorf("%w: %w", transact.ErrHalt, err)
		}
		return t, err
	}
	p.settle(ctx, s, time.Since(start))
	return t, nil
}

// postpone returns the unsettled deliveries of batch to NATS: immediately if the worker is stopping, and otherwise with
// a delay.
func (p *Processor) postpone(ctx context.Context, batch []*delivery.Delivery, err error) {
	batch = delivery.Those(batch, func(d *delivery.Delivery) bool { return p.Outside == nil || !d.PassedOn })
	if p.Open.Err() != nil {
		if p.Postgres.HasFailed() && !errors.Is(err, errInterrupted) && len(batch) == 1 && batch[0].Finished && batch[0].Failure == nil {
			p.Log.LogAttrs(ctx, slog.LevelWarn, "Postgres was unavailable during the shutdown, so a finished call could not be recorded and will be repeated", batch[0].Attrs(err)...)
		} else if ctx.Err() != nil && !errors.Is(err, errOpenAnswer) || errors.Is(err, errInterrupted) {
			p.Log.LogAttrs(ctx, slog.LevelWarn, "a handler was interrupted by shutdown, and its messages will be redelivered: "+
				"increase SHUTDOWN_TIMEOUT (in Go, DrainTimeout) to let it finish",
				slog.String("subject", batch[0].Subject()), slog.Int("messages", len(batch)))
		}
		p.Broker.GiveBack(ctx, batch, delivery.Handover)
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
	p.Log.LogAttrs(ctx, level, "could not process a batch, so its messages will be redelivered", slog.Int("batch", len(batch)), slog.Any("error", err))
	p.Broker.GiveBack(ctx, batch, p.Postpone+rand.N(4*p.Postpone))
}
