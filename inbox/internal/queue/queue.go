// Package queue groups deliveries into batches and keeps the order of each key.
package queue

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

// joinWait is how long a message waits while a batch runs. After that it begins another batch. A transaction costs much
// the same for one message as for ten, and several at once slow each other down.
const joinWait = 5 * time.Millisecond

// Queue orders deliveries into batches. The messages of a key are in one batch at a time, so they stay in order.
type Queue struct {
	limit   int // of messages in a batch
	batches chan []*delivery.Delivery

	mu         sync.Mutex
	idle, busy int               // processors that wait for a batch, and batches that run
	line       []*chain          // may run, in this order
	waiting    int               // messages in line
	keys       map[string]*chain // of all messages that wait or run
	late       *time.Timer       // ends joinWait
}

// chain is the waiting messages of one key, or one message without a key.
type chain struct {
	ds      []*delivery.Delivery
	running bool // a batch has messages of this key
}

// New returns a queue for n processors. A batch has at most limit messages.
func New(n, limit int) *Queue {
	q := &Queue{limit: limit, batches: make(chan []*delivery.Delivery, n), keys: map[string]*chain{}}
	q.late = time.AfterFunc(time.Hour, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.begin()
	})
	q.late.Stop()
	return q
}

// keyOf returns the key under which deliveries run one at a time, or "" if d can run concurrently with any other delivery. An
// external call that has its turn already satisfies the order and the limits of its subject, so it waits only for copies of the
// same message.
func keyOf(d *delivery.Delivery) string {
	if d.HasTurn() && d.Handler != nil && d.Handler.Outside {
		return "\x00" + d.Env.ID.String() // no message key has a control character
	}
	return d.Env.Key
}

// Put adds d to the messages that wait for a batch.
func (q *Queue) Put(d *delivery.Delivery) {
	q.mu.Lock()
	defer q.mu.Unlock()
	key := keyOf(d)
	c := q.keys[key]
	if c == nil {
		c = &chain{}
	}
	if key != "" {
		q.keys[key] = c
	}
	if !c.running {
		q.waiting++
		if len(c.ds) == 0 {
			q.line = append(q.line, c)
		}
	}
	c.ds = append(c.ds, d)
	q.begin()
}

// Take waits for a batch, which the caller ends with Finish. It returns none once done is closed.
func (q *Queue) Take(done <-chan struct{}) []*delivery.Delivery {
	q.mu.Lock()
	q.idle++
	q.begin()
	q.mu.Unlock()
	select {
	case batch := <-q.batches:
		return batch
	case <-done:
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.idle == 0 { // each processor was given a batch, so there is one for this
		return <-q.batches
	}
	q.idle--
	return nil
}

// Committing lets the next batch begin while one waits for its COMMIT. The caller has to call committed afterwards.
func (q *Queue) Committing() (committed func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.busy--
	q.begin()
	return func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.busy++
	}
}

// Finish ends a batch. What has waited for its keys may run.
func (q *Queue) Finish(batch []*delivery.Delivery) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.busy--
	for _, d := range batch {
		c := q.keys[keyOf(d)]
		if c == nil || !c.running {
			continue // no key, or seen with an earlier message
		}
		c.running = false
		if len(c.ds) > 0 {
			q.line, q.waiting = append(q.line, c), q.waiting+len(c.ds)
		} else {
			delete(q.keys, keyOf(d))
		}
	}
	q.begin()
}

// begin hands out batches while processors wait and a batch is due.
func (q *Queue) begin() {
	for q.idle > 0 && q.waiting > 0 {
		first := q.line[0].ds[0]
		age := time.Since(first.Arrived)
		if q.busy > 0 && q.waiting < q.limit && age < joinWait && !isWorthATransaction(first.Handler, q.waiting) {
			q.late.Reset(joinWait - age)
			return
		}
		q.idle, q.busy = q.idle-1, q.busy+1
		q.batches <- q.fill()
	}
}

// isWorthATransaction reports whether h takes longer for n messages than a transaction's overhead. If so, little is gained by
// waiting for more messages, which would run one after another.
func isWorthATransaction(h *delivery.Handler, n int) bool {
	const overhead = time.Millisecond
	return h != nil && h.Single && h.Speed.Of(n) >= overhead
}

// fill makes a batch. What it leaves of a key waits until the batch has ended.
func (q *Queue) fill() (batch []*delivery.Delivery) {
	bytes := 0
	full := func() bool { return len(batch) >= q.limit || bytes >= 4<<20 }
	for len(q.line) > 0 && !full() {
		var c *chain
		c, q.line = shift(q.line)
		q.waiting -= len(c.ds)
		for c.running = true; len(c.ds) > 0 && !full(); {
			var d *delivery.Delivery
			d, c.ds = shift(c.ds)
			batch, bytes = append(batch, d), bytes+len(d.Msg.Data())
		}
	}
	return batch
}

// shift takes the first of s, which lets go of it.
func shift[T any](s []*T) (*T, []*T) {
	first := s[0]
	s[0] = nil
	return first, s[1:]
}

// Empty returns what no processor has taken.
func (q *Queue) Empty() (rest []*delivery.Delivery) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, c := range append(q.line, slices.Collect(maps.Values(q.keys))...) {
		rest, c.ds = append(rest, c.ds...), nil
	}
	q.line, q.waiting = nil, 0
	q.late.Stop()
	return rest
}
