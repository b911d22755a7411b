package processor

import (
	"context"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/transact"
)

// minSharers is how many batches must be running before a shared check is worth its extra round trip.
const minSharers = 4

// check loads the history of d, in one statement with the other messages that are about to start.
func (p *Processor) check(ctx context.Context, d *delivery.Delivery) error {
	return p.checks.do(d, true, func(ds []*delivery.Delivery) error {
		ctx, done := p.Postgres.Interruptible(ctx)
		defer done()
		return transact.Load(ctx, p.Postgres.Pool, p.Inbox, ds)
	})
}

// checkTogether lets a message that needs its own transaction share its check with others. If the message is ready for its first attempt,
// the result is the time until which its transaction can rely on that. In all other cases, including an error, the result is zero, and the
// transaction loads the history itself. Either way, the inbox's primary key prevents a second commit.
func (p *Processor) checkTogether(ctx context.Context, mode transact.Mode, ds []*delivery.Delivery) (validUntil time.Time) {
	d, began := ds[0], time.Now()
	shares := mode == transact.Shared && len(ds) == 1 && !d.HasTurn() && d.MayRunInTransaction() && d.Handler.NeedsOwnTransaction()
	if !shares || p.Queue.Running() < minSharers || p.check(ctx, d) != nil || d.State != delivery.New || d.OnRecord() {
		return time.Time{}
	}
	return began.Add(aheadValid)
}
