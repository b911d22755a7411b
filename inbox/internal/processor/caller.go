package processor

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/queue"
	"github.com/jetboxhq/jetbox/inbox/internal/transact"
	"github.com/jetboxhq/jetbox/internal/database"
)

const (
	// recordEvery is the longest that a result waits for other results to share its transaction. A crash during this time repeats the call.
	recordEvery = 20 * time.Millisecond
	// historyValid is how long a message's history remains valid after it was loaded. A call that succeeds within this
	// time is recorded without loading the history again. If the message was cancelled or finished by another worker in
	// the meantime, recording it violates the inbox's primary key. Nothing detects that the message has become a dead
	// letter in the meantime, which is why the time is limited.
	historyValid = time.Second
)

// Caller runs the handlers that work outside of a transaction. A call needs Postgres twice: to check the inbox shortly before
// it starts, and to record its result. Concurrent calls share both of these transactions. Anything unusual, such as a
// duplicate, is left to the Processor, which gives the message a transaction of its own.
type Caller struct {
	*Processor
	batches *queue.Queue // the queue of the processor that runs many messages in one transaction

	records    group
	answered   group // like records, but for calls that have already committed their own result
	checks     group
	unrecorded chan struct{} // holds one token for each result that is waiting in records
	active     sync.Map      // the IDs of the messages that are between their check and their COMMIT
}

// NewCaller returns a Caller that commits early once n results are waiting, and starts no further calls while 2n are waiting. The
// batches of p's queue must contain a single message.
func NewCaller(p *Processor, batches *queue.Queue, n int) *Caller {
	p.Queue.UseWindows()
	return &Caller{Processor: p, batches: batches, unrecorded: make(chan struct{}, 2*n)}
}

// Run runs one call at a time until the context Open is done, or a call has given up the slot. It returns once the results of all these
// calls have been recorded.
func (c *Caller) Run(ctx context.Context, slot *delivery.Slot) {
	var recording sync.WaitGroup
	defer recording.Wait()
	for batch := c.Queue.Take(c.Open.Done()); batch != nil; batch = c.Queue.Take(c.Open.Done()) {
		d := batch[0]
		leave, leaveQuota := d.LeaveWindow, d.LeaveQuota
		leaveWindow := sync.OnceFunc(func() {
			c.Queue.Vacate(d)
			leave()
		})
		slot.OnPassOn = leaveQuota
		d.Slot, d.Vacate = slot, func() {
			leaveWindow()
			slot.Leave()
		}
		c.run(ctx, batch, &recording)
		leaveWindow()
		leaveQuota()
		if slot.IsFreed() {
			return
		}
	}
}

// run runs the only message of batch.
func (c *Caller) run(ctx context.Context, batch []*delivery.Delivery, recording *sync.WaitGroup) {
	d := batch[0]
	if d.Handler.Skips.Prevail() && !d.WasPassedOn() && (!d.IsWithoutRule() || d.IsRetry) && c.Open.Err() == nil {
		// The message will probably be skipped, and skipping is cheaper in a batch. If the message has to run after
		// all, the batch processor returns it to the queue of external calls. Resumed messages without a rule are excluded,
		// because this detour would reorder the messages of a key.
		d.Slot, d.Vacate = nil, nil
		c.batches.Put(d)
		c.Queue.Finish(batch)
		return
	}
	if !c.activate(d) {
		c.Broker.Redeliver(ctx, d, delivery.OutcomeReturned, delivery.AskAgain)
		c.Queue.Finish(batch)
		return
	}
	switch way := c.screen(ctx, d); {
	case !way.CallsHandler():
		_, _, err := c.process(ctx, batch) // a single message is never left unstarted
		c.finish(ctx, batch, err)
	case d.Rule != nil && d.Rule.Pattern == "" && d.Env.Key != "" && !d.IsWithoutRule(): // the relay had not yet noticed that the rule was removed
		c.finish(ctx, batch, nil)
		d.DropRule() // the queue must serialize the message with other messages that have the same key
		c.Queue.Put(d)
	case way == delivery.WithCare, c.Postgres.MayRejectWrites(), !d.IsChecked():
		c.finish(ctx, batch, c.runChain(ctx, d))
	default:
		c.callAndRecord(ctx, batch, recording)
	}
}

// activate marks d's message as active, and returns false if another delivery of it is already active. The queue alone does
// not prevent that, because it does not serialize a copy that has a turn with a copy that has none.
func (c *Caller) activate(d *delivery.Delivery) bool {
	_, taken := c.active.LoadOrStore(d.Env.ID, nil)
	return !taken
}

// finish is like Processor.finish, and also lets other deliveries of the message become active.
func (c *Caller) finish(ctx context.Context, batch []*delivery.Delivery, err error) {
	c.ahead.forget(batch)
	c.active.Delete(batch[0].Env.ID)
	c.Processor.finish(ctx, batch, err)
}

// screen loads the history of d, and decides how d runs. If a query fails, it returns Skip, and so leaves d to the Processor, which
// repeats the query and handles the error.
func (c *Caller) screen(ctx context.Context, d *delivery.Delivery) delivery.Way {
	if !d.RunsOutside() || c.BeforeBatch(ctx) != nil || !c.ahead.apply(d) && c.check(ctx, d) != nil || c.finishIfAnswered(ctx, d) != nil {
		return delivery.Skip
	}
	return d.Screen()
}

// check loads the history of d and of the other jobs that are about to start, using a single statement.
func (c *Caller) check(ctx context.Context, d *delivery.Delivery) error {
	return c.checks.do(d, 0, func(ds []*delivery.Delivery) error { return c.load(ctx, ds) })
}

// callAndRecord calls the handler. The result or the failure is recorded in the background while the next call starts. Later
// messages with the same key wait for that COMMIT.
func (c *Caller) callAndRecord(ctx context.Context, batch []*delivery.Delivery, recording *sync.WaitGroup) {
	d, checked := batch[0], time.Now()
	unlist, err := c.callOutside(ctx, d)
	finish := func(err error) {
		unlist()
		c.finish(ctx, batch, err)
	}
	switch {
	case err != nil:
		finish(err)
	case d.Failure != nil:
		c.inBackground(d, recording, func() { finish(c.recordFailure(ctx, d)) })
	case d.AnswersLater() || time.Since(checked) > historyValid:
		finish(c.settleAlone(ctx, d))
	case d.Handler.AnswersInTransaction: // the result is already committed, so a crash would not repeat the call
		d.Slot, d.Vacate = nil, nil
		recording.Go(func() { finish(c.recordIn(ctx, &c.answered, aheadEvery, d)) })
	default:
		c.inBackground(d, recording, func() { finish(c.recordIn(ctx, &c.records, recordEvery, d)) })
	}
}

// inBackground calls record in another goroutine, and frees the slot of d. It waits while too many calls are unrecorded.
func (c *Caller) inBackground(d *delivery.Delivery, recording *sync.WaitGroup, record func()) {
	if len(c.unrecorded) >= cap(c.unrecorded)/2 {
		c.records.hurry()
		c.failures.hurry()
	}
	c.unrecorded <- struct{}{}
	release := sync.OnceFunc(func() { <-c.unrecorded })
	d.Slot, d.Vacate = nil, release
	recording.Go(func() {
		defer release()
		record()
	})
}

// recordIn records the result of d in the next round of g, or separately if that round fails.
func (c *Caller) recordIn(ctx context.Context, g *group, interval time.Duration, d *delivery.Delivery) error {
	if g.do(d, unlessKeyed(d, interval), func(ds []*delivery.Delivery) error { return c.record(ctx, ds) }) == nil {
		return nil
	}
	return c.settleAlone(ctx, d)
}

// record commits the results of successful calls in one transaction, and acknowledges their messages.
func (c *Caller) record(ctx context.Context, ds []*delivery.Delivery) error {
	ctx, done := c.Postgres.Interruptible(ctx)
	defer done()
	// If the first answer ever sent to this database arrives during a call, the transaction fails, and each result is recorded separately.
	if slices.ContainsFunc(ds, func(d *delivery.Delivery) bool { return d.Lineage != nil }) {
		if err := c.readResults(ctx, ds); err != nil {
			return err
		}
	}
	s, start := newSettlement(ds), time.Now()
	settingsSQL := database.OursForGoodSQL
	if s.isOneSuccess() {
		settingsSQL = ""
	}
	err := transact.PipelineWith(ctx, c.Postgres.Pool, settingsSQL, func(b *pgx.Batch) { c.queueWrites(b, s, nil, nil) })
	if err != nil {
		c.Metrics.Rollbacks.Inc()
		c.Log.LogAttrs(ctx, slog.LevelDebug, "could not record the results in one transaction, so each result is being recorded separately", slog.Any("error", err))
		return err
	}
	c.settle(ctx, s, time.Since(start))
	return nil
}
