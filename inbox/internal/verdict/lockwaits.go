package verdict

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

// ErrLockWaitStopped is the error of a call that was not allowed to keep waiting for a lock.
var ErrLockWaitStopped = fmt.Errorf("%w, and was stopped so that other messages can run", ErrLocked)

// LockWaits keeps a backlog that is blocked by a lock from occupying its queue. Only a call can tell whether a message is
// blocked, and each blocked call wastes tens of milliseconds. That time adds to a debt, which shrinks in real time. While the debt
// is high, messages are deferred without a call, beginning with those that are most likely to be blocked.
//
// A message is identified by its key if it has one, and otherwise by its ID. The zero value is ready for use.
type LockWaits struct {
	recent atomic.Bool // a call was blocked recently; otherwise the mutex is not needed

	mu        sync.Mutex
	paidAt    time.Time       // when the debt will have shrunk to zero
	failing   time.Time       // when the first call was blocked after the last success, or zero
	blocked   map[string]bool // the messages that were deferred because their own call was blocked
	lastRetry time.Time       // when the most recently deferred message is due, not counting jitter
}

const (
	blockedDebt = time.Second     // above this debt, messages that are known to be blocked are deferred
	retriedDebt = 2 * time.Second // above this debt, other retries are deferred too, unless calls are succeeding
	newDebt     = 4 * time.Second // the same for new messages
	// failingTime is how long no call must have succeeded. It is longer than a batch takes, because batches often wait for each other.
	failingTime = 2 * time.Second
	mostBlocked = 10_000 // limits the size of LockWaits.blocked
)

// Waited records that a call was stopped after waiting for a lock for the given time.
func (l *LockWaits) Waited(took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	const leastCost, mostCost = 50 * time.Millisecond, 500 * time.Millisecond
	debt := min(max(time.Until(l.paidAt), 0), newDebt)
	l.paidAt = time.Now().Add(debt + min(max(2*took, leastCost), mostCost))
	if l.failing.IsZero() {
		l.failing = time.Now()
	}
	l.recent.Store(true)
}

// Failed records a call that has failed with err and will not be repeated immediately. It ignores errors that are not lock waits.
func (l *LockWaits) Failed(message string, err error, took time.Duration) {
	if !isLockWait(err) {
		return
	}
	l.Waited(took)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.blocked == nil || len(l.blocked) >= mostBlocked {
		l.blocked = map[string]bool{}
	}
	l.blocked[message] = true
}

// succeeded records a successful call.
func (l *LockWaits) succeeded() {
	if !l.recent.Load() {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failing = time.Time{}
	if time.Since(l.paidAt) > longestPause {
		l.blocked = nil
		l.recent.Store(false)
	}
}

// Defers returns the error with which a message is deferred without a call, or nil.
func (l *LockWaits) Defers(message func() string, isRetry bool) error {
	if !l.recent.Load() {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	debt, failing := time.Until(l.paidAt), !l.failing.IsZero() && time.Since(l.failing) > failingTime
	if debt > blockedDebt && l.blocked[message()] || failing && (debt > newDebt || isRetry && debt > retriedDebt) {
		return &BusyError{error: ErrLockWaitStopped, NotCalled: true}
	}
	return nil
}

// retryDelay returns the delay of a deferred message. It spreads out a large backlog, so that at most 1,000 retries are due per second.
func (l *LockWaits) retryDelay() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	delay := min(max(time.Until(l.lastRetry)+time.Millisecond, 2*FirstPause), MaxRetryDelay)
	l.lastRetry = time.Now().Add(delay)
	return delay + rand.N(2*FirstPause)
}
