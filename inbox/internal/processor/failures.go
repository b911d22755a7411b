package processor

import (
	"context"
	"errors"
	"sync"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/transact"
)

// errUnrecorded means that the only job of a batch has failed, and that the caller has to pass it to recordFailure.
var errUnrecorded = errors.New("the failed attempt has not been recorded yet")

// failures is the group in which failed attempts are recorded. A transaction of its own would cost each of them several times as much.
type failures struct {
	group
	setUp sync.Once
}

// recordFailure settles d, whose attempt has failed, in one transaction with the other attempts that fail at about the same time.
func (p *Processor) recordFailure(ctx context.Context, d *delivery.Delivery) error {
	f := &p.failures
	f.setUp.Do(func() { f.interval = recordEvery })
	err := f.do(d, d.Env.Key != "", func(ds []*delivery.Delivery) error { // later jobs with the same key are waiting
		_, err := p.transact(ctx, transact.Queued, ds)
		return err
	})
	if err == nil {
		return nil
	}
	p.Metrics.Rollbacks.Inc()
	return p.settleAlone(ctx, d)
}
