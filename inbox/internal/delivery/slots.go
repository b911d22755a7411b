package delivery

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
)

// Slots limits how many batches or calls of a queue run concurrently, across all of the worker's connections to NATS.
type Slots struct {
	taken chan struct{}
	freed chan struct{} // holds one token for each hung call that has given up its slot
	stuck atomic.Int32  // the number of hung calls that cannot give up their slots
}

// NewSlots returns n free slots.
func NewSlots(n int) *Slots {
	return &Slots{taken: make(chan struct{}, n), freed: make(chan struct{}, n)}
}

// Run starts one goroutine for each slot. Each goroutine calls run as soon as it has acquired a slot, unless ctx is done first.
func (s *Slots) Run(ctx context.Context, all *sync.WaitGroup, run func(*Slot)) {
	var start func()
	start = func() {
		all.Go(func() {
			select {
			case s.taken <- struct{}{}:
				slot := &Slot{of: s, token: s.taken, replace: start}
				defer func() { <-slot.token }()
				run(slot)
			case <-ctx.Done():
			}
		})
	}
	for range cap(s.taken) {
		start()
	}
}

var errHung = errors.New("no job of this queue can start, because all of its slots are occupied by calls that have ignored their timeout: " +
	"restart the worker, and set a timeout on whatever those handlers are waiting for")

// Check returns an error if every slot is occupied by a hung call.
func (s *Slots) Check() error {
	if int(s.stuck.Load()) >= cap(s.taken) {
		return errHung
	}
	return nil
}

// Slot is the slot of one goroutine, and only that goroutine may use it.
type Slot struct {
	OnPassOn func() // if not nil, is called before another goroutine takes over the slot

	of      *Slots
	token   chan struct{} // the semaphore that the goroutine holds
	replace func()
}

// IsFreed reports whether another goroutine has taken over the slot. Its former holder must then take no further work.
func (s *Slot) IsFreed() bool { return s.token != s.of.taken }

// Free passes the slot of a hung call to a new goroutine. If as many slots have been freed as the queue has, Free first waits for one of
// those calls to end. It stops waiting when the call has returned or ctx is done, and calls report if no slot is left in the meantime.
func (s *Slot) Free(ctx context.Context, returned <-chan struct{}, report func(error)) {
	if s.IsFreed() {
		return
	}
	select {
	case s.of.freed <- struct{}{}:
	default:
		defer s.of.stuck.Add(-1)
		if int(s.of.stuck.Add(1)) == cap(s.of.taken) {
			report(errHung)
		}
		select {
		case s.of.freed <- struct{}{}:
		case <-returned:
			return
		case <-ctx.Done():
			return
		}
	}
	s.passOn(s.of.freed)
}

// Leave passes the slot to a new goroutine after its call has returned. Unlike Free, it does not limit how many slots are passed on,
// because no handler is still running.
func (s *Slot) Leave() {
	if !s.IsFreed() {
		unlimited := make(chan struct{}, 1)
		unlimited <- struct{}{}
		s.passOn(unlimited)
	}
}

// passOn exchanges the slot for a token that the caller has acquired in another semaphore.
func (s *Slot) passOn(acquired chan struct{}) {
	if s.OnPassOn != nil {
		s.OnPassOn()
	}
	<-s.token
	s.token = acquired
	s.replace()
}
