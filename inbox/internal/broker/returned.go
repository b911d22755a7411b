package broker

import (
	"sync"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// returned remembers the messages that this worker has asked NATS to redeliver. When such a message is redelivered, its
// higher delivery count does not mean that it has crashed a worker.
type returned struct {
	mu         sync.Mutex
	deliveries map[uint64]uint64 // the delivery count, by stream sequence number
	lastDue    time.Time         // the redelivery time of the last message delayed by pace
}

// add remembers d, unless one of its deliveries may have ended in a crash.
func (r *returned) add(d *delivery.Delivery) {
	if d.Head != nil || d.IsRetry || !d.NeverCrashed() {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	// Messages that NATS redelivers to other workers are never removed, so the map is emptied when it is full.
	if r.deliveries == nil || len(r.deliveries) > streams.MaxAckPending {
		r.deliveries = map[uint64]uint64{}
	}
	r.deliveries[d.Meta.Sequence.Stream] = d.Meta.NumDelivered
}

// pace returns the redelivery delay for a message that keeps reaching workers without its handler, because the workers that have one
// are busy. It spreads such redeliveries over up to ten seconds, so that a backlog does not circulate at full speed.
func (r *returned) pace(now time.Time) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	delay := min(max(r.lastDue.Sub(now), 0)+4*time.Millisecond, 10*time.Second)
	r.lastDue = now.Add(delay)
	return delay
}
