// Package queue groups deliveries into batches and keeps the order of each key.
package queue

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/job/capacity"
)

// joinWait is how long a message waits for a running batch to finish before a second batch starts. A transaction costs
// about the same for one message as for ten, and concurrent transactions slow each other down.
const joinWait = 5 * time.Millisecond

// windowPoll is how often a queue checks a full window again. A window can widen while no call starts or ends.
const windowPoll = 250 * time.Millisecond

// Queue groups deliveries into batches. Only one batch at a time contains messages of a given key, which keeps them in
// order.
type Queue struct {
	limit    int // the maximum number of messages in a batch
	batches  chan []*delivery.Delivery
	windowed bool // each batch is one external call, which its handler's window has to admit

	shared *capacity.Limit // a limit on external calls that also applies to other queues, or nil

	mu         sync.Mutex
	idle, busy int            // the number of processors waiting for a batch, and the number of running batches
	unfinished int            // the number of batches that have been dispatched and not finished
	line       []*chain       // the chains that are ready to run, in order
	waiting    int            // the number of messages in line
	dispatched int            // the number of messages that have left the line since the last call of Delayed
	keys       map[key]*chain // the chain of each key that has waiting or running messages
	paused     bool           // while true, no batches are dispatched
	late       *time.Timer    // fires when joinWait or windowPoll has passed
	share      share
}

// chain holds the waiting messages of one key, or a single message without a key.
type chain struct {
	ds      []*delivery.Delivery
	running []*delivery.Delivery // the messages of this key in a running batch
	started time.Time            // when that batch was dispatched
}

func (c *chain) isRunning() bool { return len(c.running) > 0 }

// New returns a queue for n processors. A batch has at most limit messages.
func New(n, limit int) *Queue {
	q := &Queue{limit: limit, batches: make(chan []*delivery.Delivery, n), keys: map[key]*chain{}}
	q.late = time.AfterFunc(time.Hour, q.Wake)
	q.late.Stop()
	return q
}

// UseWindows makes a queue of external calls hold back a message while its handler's window is full. The processor that takes a message
// must call its LeaveWindow and LeaveQuota. UseWindows must be called before the first Put.
func (q *Queue) UseWindows() { q.windowed = true }

// Share adds the shared limit l to a queue that uses windows, so that the queue also holds back messages while l is full.
// It must be called before the first Put.
func (q *Queue) Share(l *capacity.Limit) { q.shared = l }

// Wake dispatches the batches that have become due.
func (q *Queue) Wake() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.begin()
}

// Put adds d to the queue.
func (q *Queue) Put(d *delivery.Delivery) {
	q.mu.Lock()
	defer q.mu.Unlock()
	k := keyOf(d)
	c := q.keys[k]
	if c == nil {
		c = &chain{}
	}
	if k.name != "" {
		q.keys[k] = c
	}
	if !c.isRunning() {
		q.waiting++
		if len(c.ds) == 0 {
			q.line = append(q.line, c)
		}
	}
	c.ds = append(c.ds, d)
	q.share.retriesMayWait = q.share.retriesMayWait || d.IsRetry
	q.begin()
}

// Take waits for a batch, for which the caller must call Vacate and Finish afterwards. It returns nil once done is closed.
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
	if q.idle == 0 { // a batch has already been dispatched for every waiting processor, including this one, so it must be taken
		return <-q.batches
	}
	q.idle--
	return nil
}

// Committing allows the next batch to start while the current one waits for its COMMIT. The caller must call committed
// afterwards.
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

// Finish marks a batch as finished, and unblocks the messages that were waiting for its keys. The messages of the batch
// that are listed in unstarted return to the front of the queue.
func (q *Queue) Finish(batch []*delivery.Delivery, unstarted ...*delivery.Delivery) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.busy, q.unfinished = q.busy-1, q.unfinished-1
	q.putBack(unstarted)
	for _, d := range batch {
		if c := q.keys[keyOf(d)]; c != nil && c.isRunning() { // otherwise d has no key, or its key has already been unblocked
			q.unblock(keyOf(d))
		}
	}
	q.begin()
}

// unblock lets the waiting messages of a key run.
func (q *Queue) unblock(k key) {
	c := q.keys[k]
	c.running = nil
	if len(c.ds) > 0 {
		q.line, q.waiting = append(q.line, c), q.waiting+len(c.ds)
		q.share.retriesMayWait = q.share.retriesMayWait || c.ds[0].IsRetry
	} else {
		delete(q.keys, k)
	}
}

// Return takes back unstarted messages of a batch that is still running, except those whose key has other messages in that batch. It
// returns the messages that it has taken, which no longer belong to the batch.
func (q *Queue) Return(unstarted []*delivery.Delivery) (taken []*delivery.Delivery) {
	q.mu.Lock()
	defer q.mu.Unlock()
	perKey := map[key]int{}
	for _, d := range unstarted {
		perKey[keyOf(d)]++
	}
	taken = delivery.Those(unstarted, func(d *delivery.Delivery) bool {
		c := q.keys[keyOf(d)]
		return c == nil || len(c.running) == perKey[keyOf(d)]
	})
	q.putBack(taken)
	q.begin()
	return taken
}

// putBack inserts messages of a running batch at the front of the line, in order, and unblocks their keys.
func (q *Queue) putBack(ds []*delivery.Delivery) {
	if len(ds) == 0 {
		return
	}
	var front []*chain
	for _, d := range slices.Backward(ds) {
		c := cmp.Or(q.keys[keyOf(d)], &chain{})
		if c.isRunning() || len(c.ds) == 0 {
			front, q.waiting, c.running = append(front, c), q.waiting+len(c.ds), nil
		}
		c.ds, q.waiting = slices.Insert(c.ds, 0, d), q.waiting+1
	}
	slices.Reverse(front)
	q.line, q.share.retriesMayWait = append(front, q.line...), true
}

// SetPaused stops or resumes dispatching batches.
func (q *Queue) SetPaused(paused bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.paused = paused
	q.begin()
}

// Running returns the number of batches that are running.
func (q *Queue) Running() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.unfinished
}

// begin dispatches batches as long as a processor is idle and a batch is due.
func (q *Queue) begin() {
	for q.idle > 0 && q.waiting > 0 && !q.paused {
		first := q.line[0].ds[0]
		age := time.Since(first.Arrived)
		if q.busy > 0 && q.waiting < q.limit && age < joinWait && !runsAlone(first) {
			q.late.Reset(joinWait - age)
			return
		}
		if !q.admit() {
			if q.windowed {
				q.late.Reset(windowPoll)
			}
			return
		}
		q.idle, q.busy, q.unfinished = q.idle-1, q.busy+1, q.unfinished+1
		q.batches <- q.fill()
	}
}

// admitFirst moves the first retry, or the first other message, that can start to the front of the line, and reports whether there is
// such a message. If the queue uses windows, the message's handler must have room in its window.
func (q *Queue) admitFirst(retry bool) bool {
	var full *delivery.Handler
	hasRetries := false
	for i, c := range q.line {
		d := c.ds[0]
		if hasRetries = hasRetries || d.IsRetry; d.IsRetry != retry {
			continue
		}
		if q.windowed && d.Handler == full || q.waitsForOwnHandler(d) {
			continue
		}
		if q.windowed {
			if d.LeaveWindow, d.LeaveQuota = q.enter(d.Handler); d.LeaveWindow == nil {
				full = d.Handler
				continue
			}
		}
		copy(q.line[1:], q.line[:i])
		q.line[0] = c
		return true
	}
	q.share.retriesMayWait = hasRetries
	return false
}

// enter admits a call of h to its quota, its window and the shared limit. It returns nil if any of them is full.
func (q *Queue) enter(h *delivery.Handler) (leave, leaveQuota func()) {
	if leaveQuota = h.Quota.Enter(); leaveQuota == nil {
		return nil, nil
	}
	leaveWindow := h.Window.Enter()
	if leaveWindow == nil {
		leaveQuota()
		return nil, nil
	}
	leaveShared := q.shared.Enter(h.Subject, q)
	if leaveShared == nil {
		leaveWindow()
		leaveQuota()
		return nil, nil
	}
	return func() {
		leaveWindow()
		leaveShared()
	}, leaveQuota
}

// Empty removes and returns all deliveries that no processor has taken.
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
