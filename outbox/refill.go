package outbox

import (
	"context"
	"time"

	"github.com/jetboxhq/jetbox/outbox/internal/records"
	"github.com/jetboxhq/jetbox/outbox/internal/repair"
)

// While jobs are reserved, the relay asks NATS whether their queues have room. The pause between checks doubles while no queue has room.
const minRefillPause, maxRefillPause = 10 * time.Millisecond, 500 * time.Millisecond

// nextPublished waits for the next published batch, and refills the queues from the reserve in the meantime. It returns nil once in is closed.
func (p *pipeline) nextPublished(ctx context.Context, in <-chan *records.Batch) (*records.Batch, error) {
	for !p.reserve.IsEmpty() {
		if pause := time.Until(p.refilled.Add(p.refillPause)); pause > 0 {
			select {
			case b := <-in:
				return b, nil
			case <-time.After(pause):
			}
		}
		began := time.Now()
		hadRoom, err := p.reserve.Refill(ctx, p.refill)
		if err != nil {
			return nil, err
		}
		if p.refilled, p.refillPause = time.Now(), min(2*p.refillPause, maxRefillPause); hadRoom {
			p.refillPause = minRefillPause
		}
		if p.position.Open() { // give the reader most of the time, because other queues are waiting for it to finish its window
			p.refilled = p.refilled.Add(min(4*time.Since(began), time.Second))
		}
	}
	return <-in, nil
}

// refill publishes and records jobs from the reserve.
func (p *pipeline) refill(ctx context.Context, b *records.Batch) error {
	b.After = p.position
	p.stream.Refilled.Store(new(time.Now()))
	if b.Unchecked {
		if err := repair.LeaveOutUnneeded(ctx, p.ledger.Conn, b); err != nil {
			return err
		}
	}
	if err := p.lease.Wake(ctx); err != nil {
		return err
	}
	if err := p.publisher.Encode(b); err != nil {
		return err
	}
	if err := p.publisher.Publish(ctx, b); err != nil {
		return err
	}
	return p.append(ctx, b)
}
