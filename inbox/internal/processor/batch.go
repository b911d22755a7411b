package processor

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/successors"
	"github.com/jetboxhq/jetbox/inbox/internal/transact"
)

// processBatch is the part of process for the jobs of a handler that takes batches, and for messages that will probably be skipped. If
// the transaction fails, as when a handler breaks its connection, each of its messages runs again in a transaction of its own.
func (p *Processor) processBatch(ctx context.Context, batch []*delivery.Delivery) (own, unstarted []*delivery.Delivery, err error) {
	distinct, _ := p.Successors.LeaveRoom(withoutCopies(batch))
	r, err := p.transactBatch(ctx, transact.Queued, distinct)
	own = delivery.Without(batch, r.returned)
	switch {
	case errors.Is(err, transact.ErrHalt):
		return own, nil, err
	case err != nil:
		p.Metrics.Rollbacks.Inc()
		transact.RetryAlone(r.started, err)
		r.started = nil
	}
	unstarted = delivery.Without(own, r.started)
	switch {
	case len(batch) == 1 && len(unstarted) == 1:
		return own, nil, p.runOwn(ctx, batch[0])
	case err == nil && len(distinct) == 1 && distinct[0].Next != nil:
		return own, unstarted, p.followChain(ctx, distinct[0])
	}
	return own, unstarted, nil
}

// withoutCopies returns the first delivery of each message in batch.
func withoutCopies(batch []*delivery.Delivery) []*delivery.Delivery {
	seen := make(map[uuid.UUID]bool, len(batch))
	return delivery.Those(batch, func(d *delivery.Delivery) bool {
		isCopy := seen[d.Env.ID]
		seen[d.Env.ID] = true
		return !isCopy
	})
}

// run records what a transaction has done with its messages. The messages in neither list are unstarted.
type run struct {
	started  []*delivery.Delivery // settled if the transaction has committed, and otherwise rolled back
	returned []*delivery.Delivery // returned to the queue while a slow call was running, so another processor may have taken them
}

// transactBatch runs ds in one transaction, and settles them if it commits.
func (p *Processor) transactBatch(ctx context.Context, mode transact.Mode, ds []*delivery.Delivery) (r run, err error) {
	t, release, err := p.begin(ctx, mode, ds)
	if err != nil {
		return r, err
	}
	defer release()
	b, start := transact.NewBatch(t, len(ds)), time.Now()
	b.OnSlowCall = func() { // a slow call must not delay the messages that are not part of it
		r.returned = append(r.returned, b.HandBack(p.Queue.Return)...)
		p.giveBackIfClosed(ctx)
	}
	var s *settlement
	if err = p.callBatch(ctx, b, ds); err == nil {
		s, err = p.commit(ctx, t, b.Finished)
	}
	r.started = delivery.Without(ds, slices.Concat(b.Unstarted, r.returned))
	if err != nil {
		err = p.undo(ctx, t, r.started, err, func() {
			if t.Mode == transact.Queued && t.Culprit != nil {
				returned := p.Queue.Return(slices.Concat(delivery.Without(r.started, []*delivery.Delivery{t.Culprit}), b.Unstarted))
				r.started, r.returned = delivery.Without(r.started, returned), append(r.returned, returned...)
				p.giveBackIfClosed(ctx)
			}
		})
		return r, err
	}
	t.Release()
	p.settle(ctx, s, time.Since(start))
	return r, nil
}

// callBatch calls the handler for ds and their prefetched successors. It skips messages that need not run or do not fit into b.
func (p *Processor) callBatch(ctx context.Context, b *transact.Batch, ds []*delivery.Delivery) error {
	start := time.Now()
	todo, later := p.Successors.LeaveRoom(b.Triage(ds))
	b.Unstarted = append(b.Unstarted, later...)
	if b.Mode == transact.Queued {
		along, settled, err := p.Successors.TakeAlong(ctx, b.Tx, todo)
		if err != nil {
			return err
		}
		if len(along) > 0 {
			b.KeepLocks()
		}
		todo, b.Finished = append(todo, along...), append(b.Finished, settled...)
	}
	if err := p.excludeOtherAnswers(ctx, b.Tx, todo); err != nil {
		return err
	}
	return b.Run(ctx, todo, func() bool { return time.Since(start) > successors.SlowBatch || p.Open.Err() != nil })
}
