package processor

import (
	"context"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/transact"
)

// minSharers is how many batches must be running before a shared check is worth its extra round trip.
const minSharers = 4

// check loads the history of d and of the other jobs that are about to start, using a single statement.
func (p *Processor) check(ctx context.Context, d *delivery.Delivery) error {
	return p.checks.do(d, true, func(ds []*delivery.Delivery) error {
		ctx, done := p.Postgres.Interruptible(ctx)
		defer done()
		return transact.Load(ctx, p.Postgres.Pool, p.Inbox, ds)
	})
}

// checkTogether includes a job that needs its own transaction in a shared inbox check. If the job is ready for its first attempt,
// checkTogether returns the time at which the check expires. Otherwise, or if the check fails, it returns the zero time, and the
// transaction loads the history itself. Either way, the inbox's primary key prevents a second commit.
func (p *Processor) checkTogether(ctx context.Context, mode transact.Mode, ds []*delivery.Delivery) (validUntil time.Time) {
	d, began := ds[0], time.Now()
	shares := mode == transact.Shared && len(ds) == 1 && !d.HasTurn() && d.MayRunInTransaction() && d.Handler.NeedsOwnTransaction()
	if !shares || p.Queue.Running() < minSharers || p.check(ctx, d) != nil || d.State != delivery.New || d.OnRecord() {
		return time.Time{}
	}
	return began.Add(aheadValid)
}
