// Package capacity limits the concurrent calls of handlers that are in different queues but share a resource, such as the child
// processes of a Python worker. While the limit is reached, jobs stay in their queue, where another worker can take them.
package capacity

import (
	"context"
	"slices"
	"sync"
)

// reserveFrom is the smallest number of calls of which one is reserved. A smaller number would lose too much of its throughput.
const reserveFrom = 8

// PerHandler returns how many of size concurrent calls one of the given number of handlers may hold. The last call is reserved for the
// other handlers, so that a handler whose calls hang does not block them.
func PerHandler(size, handlers int) int {
	if size >= reserveFrom && handlers > 1 {
		return size - 1
	}
	return size
}

// Waiter is a queue that could not start a call because the limit was reached.
type Waiter interface {
	// Wake tells the queue to try again.
	Wake()
}

// Limit is safe for concurrent use. A nil Limit is unlimited.
type Limit struct {
	subjects []string

	mu            sync.Mutex
	size, running int
	bySubject     map[string]int // the running calls of each handler
	waiters       []Waiter       // in the order in which they were refused, so that queues take turns
}

// New returns a limit of size calls for the handlers of subjects. Each of them may hold as many as PerHandler allows.
func New(size int, subjects []string) *Limit {
	return &Limit{size: size, subjects: subjects, bySubject: map[string]int{}}
}

type key struct{}

// With returns a context that carries l. A worker that runs under this context observes the limit.
func With(ctx context.Context, l *Limit) context.Context { return context.WithValue(ctx, key{}, l) }

// From returns the limit in ctx, or nil.
func From(ctx context.Context) *Limit {
	l, _ := ctx.Value(key{}).(*Limit)
	return l
}

// Enter admits a call of the handler for subject, and returns an idempotent function that ends the call. If there is no room, it returns
// nil, and wakes w later.
func (l *Limit) Enter(subject string, w Waiter) (leave func()) {
	if l == nil || !slices.Contains(l.subjects, subject) {
		return func() {}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.running >= l.size || l.bySubject[subject] >= PerHandler(l.size, len(l.subjects)) {
		if !slices.Contains(l.waiters, w) {
			l.waiters = append(l.waiters, w)
		}
		return nil
	}
	l.running++
	l.bySubject[subject]++
	return sync.OnceFunc(func() {
		l.change(func() {
			l.running--
			l.bySubject[subject]--
		})
	})
}

// Resize changes the limit. It does not affect the calls that are running.
func (l *Limit) Resize(size int) { l.change(func() { l.size = size }) }

// change calls apply, and then wakes waiters for as long as there is room. It wakes each of them only once, because a waiter that may not
// use the reserved call is refused again although there is room.
func (l *Limit) change(apply func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	apply()
	for n := len(l.waiters); n > 0 && l.running < l.size && len(l.waiters) > 0; n-- {
		w := l.waiters[0]
		l.waiters = slices.Delete(l.waiters, 0, 1)
		l.mu.Unlock() // Wake calls Enter
		w.Wake()
		l.mu.Lock()
	}
}
