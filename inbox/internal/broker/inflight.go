package broker

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/wait"
)

const (
	maxRefillWait = 3 * time.Second
	maxSkipped    = 1024 // the upper limit of inflight.skipped
)

const (
	// MaxReadAhead is how many messages a worker holds beyond its capacity while they are waiting for stalled handlers.
	MaxReadAhead = 5000
	// readAheadStep is how far the read-ahead may exceed the stalled messages, which are counted only at intervals.
	readAheadStep = 256
)

// inflight tracks the unacknowledged deliveries. Their number limits how many more the worker requests from NATS.
type inflight struct {
	limit, maxLimit int
	maxBytes        int
	freed           chan struct{} // signaled when a delivery is settled, or the read-ahead grows

	mu      sync.Mutex
	all     map[jetstream.Msg]*delivery.Delivery
	retries int // the deliveries in all that were fetched from Postgres, which have a limit of their own
	bytes   int
	settled delivery.RecentCount
	ahead   int // how many deliveries do not count toward the limit: see readAhead
	skipped int // grows while deliveries are settled without running, as after a bulk cancellation, and shrinks quickly otherwise
}

// newInflight returns an inflight that is limited to 32 MB of payloads, plus the rest of the request that reaches this limit.
// While a handler runs, the worker holds up to four copies of a payload: in the NATS client, the handler, the statement and the
// Postgres write buffer. Garbage collection can double that.
func newInflight(limit, maxLimit int) *inflight {
	return &inflight{limit: limit, maxLimit: maxLimit, maxBytes: 32 << 20, freed: make(chan struct{}, 1), all: map[jetstream.Msg]*delivery.Delivery{}}
}

func (f *inflight) add(d *delivery.Delivery) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.all[d.Msg] = d
	f.bytes += len(d.Msg.Data())
	if d.IsRetry {
		f.retries++
	}
}

// remove stops tracking d. It returns false if d was not in flight.
func (f *inflight) remove(d *delivery.Delivery) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	_, ok := f.all[d.Msg]
	if ok {
		delete(f.all, d.Msg)
		f.bytes -= len(d.Msg.Data())
		if d.IsRetry {
			f.retries--
		}
		weight := 1.0
		if d.Handler != nil && d.MayBeCheckedAhead() {
			// The lookahead needs messages to arrive about 300 ms before they start, instead of the usual 50 ms.
			weight = 6
		}
		f.settled.Add(time.Now(), weight)
		if d.State == delivery.New || d.State == delivery.NotNow {
			f.skipped = f.skipped * 3 / 4
		} else {
			f.skipped = min(f.skipped+1, maxSkipped)
		}
		wait.Signal(f.freed)
	}
	return ok
}

// waitForRoom waits until the worker has room for more deliveries, and returns how many to request. The limit grows with the
// worker's speed, so that a fast worker stays busy and a slow worker leaves the backlog to other workers.
//
// Pull requests are expensive, so it normally waits until half of the limit is free. However, the deliveries in flight may all be waiting
// for one key while other messages could run. After maxRefillWait, any free capacity is therefore enough, unless the worker is backlogged.
func (f *inflight) waitForRoom(ctx context.Context, backlogged func() bool) (room int) {
	for ctx.Err() == nil {
		var plenty bool
		limited, cancel := context.WithTimeout(ctx, maxRefillWait)
		f.wait(limited, func() bool {
			limit := max(min(f.limit+f.settled.At(time.Now()), f.maxLimit), f.skipped/4) // skipped deliveries need no call slot
			if room = limit + f.ahead + f.retries - len(f.all); f.bytes >= f.maxBytes {
				room = 0
			}
			plenty = room > 0 && room >= limit/2
			return plenty
		})
		cancel()
		if ctx.Err() == nil && (plenty || room > 0 && !backlogged()) {
			return room
		}
	}
	return 0
}

// readAhead makes room beyond the given number of deliveries, which are waiting for stalled handlers. NATS delivers in order, so the
// worker reaches the messages of its other handlers only by holding those that come first. The limit on bytes still applies.
func (f *inflight) readAhead(stalled int, mayGrow bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	ahead := 0
	if stalled > 0 { // hung calls that have released their slots can use up a small f.limit, so the step is at least f.limit, up to readAheadStep
		ahead = min(stalled+min(max(stalled, f.limit), readAheadStep), MaxReadAhead)
	}
	if ahead <= f.ahead {
		f.ahead = ahead
	} else if mayGrow {
		f.ahead = ahead
		wait.Signal(f.freed)
	}
}

// isFull reports whether the payloads in flight have reached their limit.
func (f *inflight) isFull() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.bytes >= f.maxBytes
}

// wait blocks until cond returns true or ctx is done. It calls cond with f.mu held.
func (f *inflight) wait(ctx context.Context, cond func() bool) {
	for ctx.Err() == nil {
		f.mu.Lock()
		ok := cond()
		f.mu.Unlock()
		if ok {
			return
		}
		select {
		case <-f.freed:
		case <-ctx.Done():
		}
	}
}

func (f *inflight) len() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.all)
}

func (f *inflight) list() []*delivery.Delivery {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Collect(maps.Values(f.all))
}

// keep periodically extends the acknowledgement deadline of the messages in flight until ctx is done. If an extension
// fails, NATS redelivers the message.
func (f *inflight) keep(ctx context.Context, every time.Duration, ackFailed func()) {
	for wait.Sleep(ctx, every) {
		for _, d := range f.list() {
			if time.Since(d.Arrived) < every/2 {
				continue // the message arrived recently, so most of its AckWait remains
			}
			// The message may have been acknowledged since the list was taken, which is not an error.
			if err := d.Msg.InProgress(); err != nil && !errors.Is(err, jetstream.ErrMsgAlreadyAckd) {
				ackFailed()
			}
		}
	}
}
