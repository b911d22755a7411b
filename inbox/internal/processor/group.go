package processor

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// overlapAfter is how long a round waits for the previous round before it starts anyway. The previous round may be
// blocked by a lock or a dead connection.
const overlapAfter = 100 * time.Millisecond

// A group combines the concurrent requests of many goroutines into rounds, as group commit does in a database. Requests that
// arrive while a round is running form the next round. The first goroutine of a round runs it on behalf of the rest.
type group struct {
	mu   sync.Mutex
	last *round
}

type round struct {
	ds      []*delivery.Delivery
	ids     map[uuid.UUID]bool
	began   time.Time     // when the round started; zero while it is still accepting deliveries
	hurried chan struct{} // signaled by hurry, to start the round without waiting for the interval
	done    chan struct{}
	err     error
}

// do adds d to the next round, waits until run has been called once for all deliveries of that round, and returns the
// result. A round never contains two deliveries of the same message. The round starts no sooner than interval after the
// previous one, unless hurry is called or any of its requests has an interval of zero.
func (g *group) do(d *delivery.Delivery, interval time.Duration, run func([]*delivery.Delivery) error) error {
	r, previous, first := g.join(d)
	if interval == 0 {
		wait.Signal(r.hurried)
	}
	if !first {
		<-r.done
		return r.err
	}
	defer close(r.done)
	if previous != nil {
		g.mu.Lock()
		due := previous.began.Add(interval)
		g.mu.Unlock()
		wait.Within(context.Background(), previous.done, overlapAfter)
		wait.Within(context.Background(), r.hurried, time.Until(due))
	}
	g.mu.Lock()
	r.began = time.Now()
	ds := slices.Clip(r.ds)
	r.ds, r.ids = nil, nil // the group keeps a reference to its last round, so let the payloads be garbage collected
	g.mu.Unlock()
	r.err = run(ds)
	return r.err
}

// unlessKeyed returns the interval with which to record d. It is zero if d has a key, because the key's later jobs are waiting.
func unlessKeyed(d *delivery.Delivery, interval time.Duration) time.Duration {
	if d.Env.Key != "" {
		return 0
	}
	return interval
}

// join adds d to the round that is waiting to start, and creates that round if there is none.
func (g *group) join(d *delivery.Delivery) (r, previous *round, first bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if first = g.last == nil || !g.last.began.IsZero() || g.last.ids[d.Env.ID]; first {
		previous, g.last = g.last, &round{ids: map[uuid.UUID]bool{}, hurried: make(chan struct{}, 1), done: make(chan struct{})}
	}
	r = g.last
	r.ds, r.ids[d.Env.ID] = append(r.ds, d), true
	return r, previous, first
}

// hurry starts the next round without waiting for the interval.
func (g *group) hurry() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.last != nil {
		wait.Signal(g.last.hurried)
	}
}
