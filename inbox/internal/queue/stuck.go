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
	// stallAfter is how long a handler must have had a waiting message, but no successful call, before it counts as stalled.
	stallAfter = 5 * time.Second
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

// Stalled returns the number of messages that are waiting for a stalled handler, or behind its messages with the same key. It is zero
// unless the queue reserves a call, which the messages of other handlers could use.
func (q *Queue) Stalled() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return countMessages(q.stalledChains())
}

// stalledChains returns the chains whose messages Stalled counts. The caller must hold q.mu.
func (q *Queue) stalledChains() []*chain {
	if !q.windowed {
		return nil
	}
	chains := slices.DeleteFunc(q.chains(), func(c *chain) bool { return len(c.ds) == 0 })
	stalled := map[*delivery.Handler]bool{}
	for _, c := range chains {
		if h := c.blocker(); !stalled[h] && time.Since(c.ds[0].Arrived) >= stallAfter {
			stalled[h] = h.IsStalled(stallAfter)
		}
	}
	return slices.DeleteFunc(chains, func(c *chain) bool { return !stalled[c.blocker()] })
}

// blocker returns the handler that the messages of c are waiting for.
func (c *chain) blocker() *delivery.Handler {
	if c.isRunning() {
		return c.running[0].Handler
	}
	return c.ds[0].Handler
}

// stuckBehindKeys returns the running chains whose waiting messages another worker should run. A worker normally keeps the messages of
// a running key. It offers them only if it holds more stalled messages than it would normally prefetch. The caller must hold q.mu.
func (q *Queue) stuckBehindKeys() []*chain {
	chains := q.stalledChains()
	if countMessages(chains) <= 2*cap(q.batches) {
		return nil
	}
	return slices.DeleteFunc(chains, func(c *chain) bool { return !c.isRunning() || c.ds[0].IsRetry })
}

func countMessages(chains []*chain) (n int) {
	for _, c := range chains {
		n += len(c.ds)
	}
	return n
}

// Stuck returns the number of messages that have been waiting for a free processor for more than a second, or are stuck behind a key.
func (q *Queue) Stuck() (n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, c := range q.line {
		if c.isStuck() {
			n += len(c.ds)
		}
	}
	return n + countMessages(q.stuckBehindKeys())
}

// Release removes and returns the oldest n stuck messages, and more if that is needed to keep the messages of a key together.
func (q *Queue) Release(n int) (released []*delivery.Delivery) {
	q.mu.Lock()
	defer q.mu.Unlock()
	behindKeys := q.stuckBehindKeys()
	q.line = slices.DeleteFunc(q.line, func(c *chain) bool {
		if len(released) >= n || !c.isStuck() {
			return false
		}
		released = append(released, c.ds...)
		delete(q.keys, keyOf(c.ds[0]))
		return true
	})
	q.waiting -= len(released)
	for _, c := range behindKeys {
		if len(released) < n {
			released, c.ds = append(released, c.ds...), nil
		}
	}
	return released
}
