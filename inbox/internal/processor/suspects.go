package processor

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/transact"
)

// SuspectLock is held while a message that may crash the worker is running. All queues of a worker share one lock, because
// a crash interrupts all of them.
type SuspectLock struct {
	held  chan struct{}
	since atomic.Pointer[time.Time] // when the holder acquired the lock, or nil
}

// NewSuspectLock returns a lock that is not held.
func NewSuspectLock() *SuspectLock { return &SuspectLock{held: make(chan struct{}, 1)} }

var errOtherSuspect = fmt.Errorf("%w: another job that may crash the worker is running", transact.ErrHalt)

// acquire gives up once the current holder has had the lock for a second. That message may run for hours, and the caller
// would occupy a slot in its queue for all that time.
func (l *SuspectLock) acquire(ctx context.Context) error {
	timeout := time.Second
	if since := l.since.Load(); since != nil {
		timeout -= time.Since(*since)
	}
	select {
	case l.held <- struct{}{}:
		l.since.Store(new(time.Now()))
		return nil
	case <-time.After(timeout):
		return errOtherSuspect
	case <-ctx.Done():
		return transact.ErrHalt
	}
}

func (l *SuspectLock) release() {
	l.since.Store(nil)
	<-l.held
}
