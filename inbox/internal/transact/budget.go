package transact

import (
	"context"
	"slices"
	"sync"
)

// Spare is the number of a pool's connections that handlers do not use. They are for short statements, such as
// maintenance, health checks, the results of external calls, and the queries that handlers run on the pool.
const Spare = 2

// Budget divides the connections on which handlers run among the queues of one worker.
//
// A handler can hold its connection for hours, so round-robin scheduling would not prevent starvation. Instead, one connection is
// reserved for each queue that holds none, up to half of the budget. A free connection goes to the waiting queue that
// holds the fewest.
type Budget struct {
	mu      sync.Mutex
	size    int
	used    int
	idle    int // the number of queues that hold no connection
	waiting []*request
}

// Share is one queue's access to a Budget. A nil Share is unlimited.
type Share struct {
	budget *Budget
	held   int
}

type request struct {
	share   *Share
	granted chan struct{}
}

// NewShare adds a queue to the budget.
func (b *Budget) NewShare() *Share {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.idle++
	return &Share{budget: b}
}

// Fit sizes the budget for a pool with the given number of connections. No connection is granted before Fit is called.
func (b *Budget) Fit(connections int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.size = max(connections-Spare, min(connections-1, 2), 1) // a pool of two or three keeps one spare connection
	b.grant()
}

// Acquire waits until the queue may use another connection, or until ctx is done. The caller must call release when it
// has returned the connection to the pool.
func (s *Share) Acquire(ctx context.Context) (release func(), err error) {
	if s == nil {
		return func() {}, nil
	}
	b, r := s.budget, &request{s, make(chan struct{})}
	b.mu.Lock()
	b.waiting = append(b.waiting, r)
	b.grant()
	b.mu.Unlock()
	select {
	case <-r.granted:
		return s.release, nil
	case <-ctx.Done():
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	i := slices.Index(b.waiting, r)
	if i < 0 { // the request was granted in the meantime
		return s.release, nil
	}
	b.waiting = slices.Delete(b.waiting, i, i+1)
	return nil, ctx.Err()
}

func (s *Share) release() {
	b := s.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	b.used--
	if s.held--; s.held == 0 {
		b.idle++
	}
	b.grant()
}

// grant serves waiting requests for as long as the budget allows. The caller holds b.mu.
func (b *Budget) grant() {
	for len(b.waiting) > 0 && b.used < b.size {
		r := slices.MinFunc(b.waiting, func(x, y *request) int { return x.share.held - y.share.held }) // the oldest request wins a tie
		if r.share.held == 0 {
			b.idle--
		} else if b.size-b.used <= min(b.idle, b.size/2) {
			return
		}
		b.used++
		r.share.held++
		b.waiting = slices.DeleteFunc(b.waiting, func(other *request) bool { return other == r })
		close(r.granted)
	}
}
