package processor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/call"
	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/successors"
	"github.com/jetboxhq/jetbox/inbox/internal/transact"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
)

// run records what a transaction has done with its messages. The messages in neither list are unstarted.
type run struct {
	started  []*delivery.Delivery // settled if the transaction has committed, and otherwise rolled back
	returned []*delivery.Delivery // settled or returned to the queue while a slow call was running, so another processor may have them
}

// transact runs ds in one transaction, and settles them if it commits.
func (p *Processor) transact(ctx context.Context, mode transact.Mode, ds []*delivery.Delivery) (r run, err error) {
	if slices.ContainsFunc(ds, (*delivery.Delivery).MayRunInTransaction) {
		release, err := p.Postgres.Share.Acquire(p.Open)
		if err != nil {
			return r, transact.ErrHalt
		}
		defer release()
	}
	var t *transact.Transaction
	var overhead time.Duration
	err = p.Postgres.Insist(p.Open, func() error {
		beginning := time.Now()
		t, err = p.Postgres.Begin(ctx, p.Inbox, p.Calls, mode, ds, p.checkTogether(ctx, mode, ds))
		overhead = time.Since(beginning)
		return verdict.AsOutage(err)
	})
	if err != nil {
		return r, err
	}
	successors.ForgetPassedTurns(ds)
	start := time.Now()
	t.OnSlowCall = func() { r.returned = append(r.returned, p.freeOthers(ctx, t, start)...) }
	var s *settlement
	if err = p.runHandlers(ctx, t, ds); err == nil {
		committing := time.Now()
		s, err = p.commit(ctx, t, len(ds) == 1)
		p.Queue.ObserveOverhead(overhead + time.Since(committing))
	}
	r.started = delivery.Without(ds, slices.Concat(t.Unstarted, r.returned))
	if err != nil {
		return r, p.undo(ctx, t, &r, err)
	}
	t.Release()
	p.settle(ctx, s, time.Since(start))
	return r, nil
}

// freeOthers keeps a slow call from delaying the other messages of t. It commits the finished messages if that is possible, and returns
// the unstarted ones to the queue. The result lists the messages that no longer belong to t.
func (p *Processor) freeOthers(ctx context.Context, t *transact.Transaction, start time.Time) []*delivery.Delivery {
	var s *settlement
	committed := t.Split(ctx, p.Inbox, func() (err error) {
		s, err = p.commit(ctx, t, false)
		return err
	})
	if len(committed) > 0 {
		p.settle(ctx, s, time.Since(start))
		p.Queue.Settled(committed)
	}
	defer p.giveBackIfClosed(ctx)
	return append(committed, t.HandBack(p.Queue.Return)...)
}

// runHandlers calls the handlers for ds and their prefetched successors. It skips messages that need not run or do not fit into t.
func (p *Processor) runHandlers(ctx context.Context, t *transact.Transaction, ds []*delivery.Delivery) error {
	start := time.Now()
	todo, later := p.Successors.LeaveRoom(t.Triage(ds))
	t.Unstarted = append(t.Unstarted, later...)
	if t.Mode == transact.Shared {
		along, settled, err := p.Successors.TakeAlong(ctx, t.Tx, todo)
		if err != nil {
			return err
		}
		if len(along) > 0 {
			t.KeepLocks()
		}
		todo, t.Finished = append(todo, along...), append(t.Finished, settled...)
	}
	if err := p.excludeOtherAnswers(ctx, t.Tx, todo); err != nil {
		return err
	}
	return t.Run(ctx, todo, func() bool { return time.Since(start) > successors.SlowBatch || p.Open.Err() != nil })
}

// undo rolls back t after err, and returns the error for the caller of transact. If a handler is still running, undo waits for it, so
// that its message does not run twice at the same time.
func (p *Processor) undo(ctx context.Context, t *transact.Transaction, r *run, err error) error {
	overdue, isOverdue := errors.AsType[*call.Overdue](err)
	err = t.Undo(ctx, r.started, err)
	p.Postgres.Renew(err)
	if isOverdue {
		if t.Mode == transact.Shared && t.Culprit != nil {
			returned := p.Queue.Return(slices.Concat(delivery.Without(r.started, []*delivery.Delivery{t.Culprit}), t.Unstarted))
			r.started, r.returned = delivery.Without(r.started, returned), append(r.returned, returned...)
			p.giveBackIfClosed(ctx)
		}
		overdue.Await()
	}
	if ctx.Err() != nil {
		return fmt.Errorf("%w: %w", transact.ErrHalt, err)
	}
	if t.Mode == transact.Shared && t.Culprit != nil && !verdict.Is[*verdict.Outage](err) {
		t.Culprit.Finish(nil, err) // the attempt has failed, so the message's own transaction only records that
	}
	return err
}
