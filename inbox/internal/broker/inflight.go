package broker

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// inflight is the deliveries in hand. Their number bounds what the worker asks of the broker.
type inflight struct {
	limit, maxLimit int
	maxBytes        int
	freed           chan struct{} // has a value after a delivery was settled

	mu      sync.Mutex
	all     map[jetstream.Msg]*delivery.Delivery
	bytes   int
	settled recentCount
}

// pullBytes is what the broker may send at once. It must have room for the largest message that the server takes, with
// its headers: a consumer would stand still before a larger one.
func pullBytes(maxPayload int64) int { return max(8<<20, 2*int(maxPayload)) }

// newInflight allows 32 MB of payloads. A worker holds up to four copies of one while its handler runs: the broker's,
// the handler's, the statement's, and that on its way to Postgres. Go's memory is up to twice of what is in use.
func newInflight(limit, maxLimit int) *inflight {
	return &inflight{limit: limit, maxLimit: maxLimit, maxBytes: 32 << 20, freed: make(chan struct{}, 1), all: map[jetstream.Msg]*delivery.Delivery{}}
}

func (f *inflight) add(d *delivery.Delivery) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.all[d.Msg] = d
	f.bytes += len(d.Msg.Data())
}

// remove returns false for a delivery that is not in hand.
func (f *inflight) remove(d *delivery.Delivery) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	_, ok := f.all[d.Msg]
	if ok {
		delete(f.all, d.Msg)
		f.bytes -= len(d.Msg.Data())
		f.settled.add(time.Now())
		wait.Signal(f.freed)
	}
	return ok
}

// waitForRoom returns how many deliveries to request. That is at least half of the limit, because requests are expensive. The limit grows
// with the worker's speed, so that a fast worker stays busy and a slow one leaves the backlog to other workers.
func (f *inflight) waitForRoom(ctx context.Context) (room int) {
	f.wait(ctx, func() bool {
		limit := min(f.limit+f.settled.at(time.Now()), f.maxLimit)
		room = limit - len(f.all)
		return room > 0 && room >= limit/2
	})
	if ctx.Err() != nil {
		return 0
	}
	return room
}

func (f *inflight) waitForBytes(ctx context.Context) {
	f.wait(ctx, func() bool { return f.bytes < f.maxBytes })
}

// wait returns once cond, which reads f under its lock, is true or ctx is done.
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

func (f *inflight) list() []*delivery.Delivery {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Collect(maps.Values(f.all))
}

// keep tells the broker, until ctx is done, that the worker works on what is in hand. If that fails, it comes again.
func (f *inflight) keep(ctx context.Context, every time.Duration, ackFailed func()) {
	for wait.Sleep(ctx, every) {
		for _, d := range f.list() {
			if time.Since(d.Arrived) < every/2 {
				continue // it has nearly all of its AckWait before it
			}
			if err := d.Msg.InProgress(); err != nil && !errors.Is(err, jetstream.ErrMsgAlreadyAckd) { // settled since list
				ackFailed()
			}
		}
	}
}

// recentCount estimates how many events have happened recently. Each event's weight decays exponentially.
type recentCount struct {
	weight float64
	last   time.Time
}

func (c *recentCount) add(now time.Time) { c.weight, c.last = c.decayed(now)+1, now }

func (c *recentCount) at(now time.Time) int { return int(c.decayed(now)) }

func (c *recentCount) decayed(now time.Time) float64 {
	const window = 50 * time.Millisecond
	return c.weight * math.Exp(-now.Sub(c.last).Seconds()/window.Seconds())
}
