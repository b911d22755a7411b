package queue

import (
	"slices"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

const (
	// soon is how long a message may wait in a queue before it is offered to other workers. It also limits the estimated work in a
	// batch, because messages cannot be passed to another worker once their batch has started.
	soon = time.Second
	// slow is the shortest duration of a transactional handler whose messages are worth passing to another worker. A redelivered
	// message needs a transaction of its own, which would cost more than waiting for a faster handler.
	slow = 10 * time.Millisecond
)

// duration estimates how long the handler of d adds to a batch. It is zero if the handler will probably not be called, or if
// it processes many messages in one call.
func duration(d *delivery.Delivery) time.Duration {
	h := d.Handler
	if !isCalled(d) || h.TakesBatches && h.LookUp == nil {
		return 0
	}
	if known := h.Speed.Of(1); known > 0 {
		return known
	}
	return soon / delivery.Few
}

// isStuck reports whether the messages of c have waited so long for a free processor that another worker should run them.
func (c *chain) isStuck() bool {
	d := c.ds[0]
	return time.Since(d.Arrived) > soon && !d.IsRetry && (d.Handler != nil && d.Handler.Outside && !d.Handler.Skips.Prevail() || duration(d) >= slow)
}

// Stuck returns the number of messages that have been waiting for a free processor for more than a second.
func (q *Queue) Stuck() (n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, c := range q.line {
		if c.isStuck() {
			n += len(c.ds)
		}
	}
	return n
}

// Release removes and returns the oldest n stuck messages, and more if that is needed to keep the messages of a key together.
func (q *Queue) Release(n int) (released []*delivery.Delivery) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.line = slices.DeleteFunc(q.line, func(c *chain) bool {
		if len(released) >= n || !c.isStuck() {
			return false
		}
		released = append(released, c.ds...)
		delete(q.keys, keyOf(c.ds[0]))
		return true
	})
	q.waiting -= len(released)
	return released
}
