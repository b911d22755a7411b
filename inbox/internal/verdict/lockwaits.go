package verdict

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// ErrLockWaitStopped is the error of a call that was not allowed to keep waiting for a lock.
var ErrLockWaitStopped = fmt.Errorf("%w, and was stopped so that other jobs can run", ErrLocked)

// LockDebt is the time that the handlers of one queue have recently wasted on blocked calls. It shrinks in real time.
type LockDebt struct {
	recent atomic.Bool // a call was blocked recently; otherwise the mutex is not needed

	mu     sync.Mutex
	since  time.Time // when the debt was last zero
	paidAt time.Time // when the debt will have shrunk to zero
}

// LockWaits keeps a handler's backlog from occupying its queue while a lock blocks that backlog. Only a call can tell whether a
// message is blocked, and each blocked call wastes tens of milliseconds. While the queue's debt is high, messages are therefore
// deferred without a call, beginning with those that are most likely to be blocked.
//
// A message is identified by its key if it has one, and otherwise by its ID.
type LockWaits struct {
	*LockDebt // its mutex also guards the fields below

	lastWait, lastSuccess time.Time
	lastProbe             time.Time       // the latest due time of the messages with a short retry delay
	lastSleep             time.Time       // when a message was last deferred for a long time
	blocked               map[string]bool // the messages that were deferred because their own call was blocked
}

const (
	blockedDebt = time.Second     // above this debt, messages that are known to be blocked are deferred
	retriedDebt = 2 * time.Second // above this debt, other retries are deferred too, unless calls are succeeding
	newDebt     = 4 * time.Second // the same for new messages
	// failingTime is the time without a successful call after which a handler counts as failing. It is longer than a batch takes,
	// because batches often wait for each other.
	failingTime = 2 * time.Second
	lockProbe   = 2 * time.Second // a handler is called again this long after its last blocked call, whatever the debt
	mostBlocked = 10_000          // limits the size of LockWaits.blocked
)

// Waited records that a call was stopped after waiting for a lock for the given time.
func (l *LockWaits) Waited(took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	const leastCost, mostCost = 50 * time.Millisecond, 500 * time.Millisecond
	now := time.Now()
	debt := min(l.paidAt.Sub(now), newDebt+mostCost)
	if debt <= 0 {
		debt, l.since = 0, now
	}
	l.lastWait, l.paidAt = now, now.Add(debt+min(max(2*took, leastCost), mostCost))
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
	l.lastSuccess = time.Now()
	if time.Since(l.paidAt) > longestPause {
		l.blocked = nil
		l.recent.Store(false)
	}
}

// Defers returns an error if the message should be deferred without calling the handler, and nil otherwise.
func (l *LockWaits) Defers(message func() string, isRetry bool) error {
	if !l.recent.Load() {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.lastWait) > lockProbe {
		return nil
	}
	debt, failing := time.Until(l.paidAt), min(time.Since(l.lastSuccess), time.Since(l.since)) > failingTime
	if debt > blockedDebt && l.blocked[message()] || failing && (debt > newDebt || isRetry && debt > retriedDebt) {
		return &BusyError{error: ErrLockWaitStopped, NotCalled: true}
	}
	return nil
}

// retryDelay returns the delay of a message that was deferred without a call. Only 50 such messages per second are retried soon,
// because each retry has a cost. The others are deferred for a long time, and Judge.Wake resumes them.
func (l *LockWaits) retryDelay() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	delay := max(time.Until(l.lastProbe)+time.Second/50, lockProbe)
	if delay > 2*lockProbe {
		l.lastSleep = time.Now()
		return UntilWoken
	}
	l.lastProbe = time.Now().Add(delay)
	return delay
}

// state reports whether messages have just been deferred for a long time, so that waking them would be pointless. lacksProbe
// means that no message has tested the lock for a while, which happens if the messages that were retried soon have been cancelled.
func (l *LockWaits) state() (congested, lacksProbe bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Since(l.lastSleep) < 2*lockProbe, l.lastWait.After(l.lastSuccess) && time.Since(l.lastSleep) < 3*MaxRetryDelay && time.Since(l.lastWait) > probeTimeout
}

// isLockWait reports whether a call was stopped while it was waiting for a lock. Each message may be waiting for a different row, so
// a circuit breaker's probe would say nothing about the other messages.
func isLockWait(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return errors.Is(err, ErrLocked) || ok && e.Code == "55P03" && e.Routine == "ProcessInterrupts" // lock_timeout, as opposed to NOWAIT
}
