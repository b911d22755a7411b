package processor

import (
	"context"
	"errors"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/transact"
)

// errUnrecorded means that the only job of a batch has failed, and that the caller has to pass it to recordFailure.
var errUnrecorded = errors.New("the failed attempt has not been recorded yet")

// recordFailure settles d, whose attempt has failed, in one transaction with the other attempts that fail at about the same time.
func (p *Processor) recordFailure(ctx context.Context, d *delivery.Delivery) error {
	err := p.failures.do(d, unlessKeyed(d, recordEvery), func(ds []*delivery.Delivery) error {
		return p.transact(ctx, transact.Queued, ds)
	})
	if err == nil {
		return nil
	}
	p.Metrics.Rollbacks.Inc()
	return p.settleAlone(ctx, d)
}
