package delivery

import (
	"cmp"
	"math"
	"time"
)

const (
	// By default, a message's last attempt starts at most lastStart after the start of its first attempt. Many services
	// remember an idempotency key for 24 hours, and would execute a later request again.
	lastStart = 23 * time.Hour
	// lateStart is a safety margin: the last attempt can start this late, and still be within lastStart.
	lateStart = 10 * time.Minute
	// shortestPeriod is the default retry period of a handler whose attempts may take many hours.
	shortestPeriod = 12 * time.Hour
	// TransactionTimeout is the default timeout of a call that holds a transaction, and therefore locks.
	TransactionTimeout = 30 * time.Second
	// CallTimeout is the default timeout of any other call.
	CallTimeout = 10 * time.Minute

	unlimited = math.MaxInt32
)

// Limits overrides the worker's defaults for one handler. Its fields match those of inbox.Limits.
type Limits struct {
	MaxAttempts  int
	GiveUpAfter  time.Duration
	Timeout      time.Duration
	AnswerWithin time.Duration
	KeepLog      bool
	Grace        time.Duration

	RetryDelay, MaxRetryDelay, FreeSlotAfter time.Duration
}

// withDefaults fills in the limits that a handler has not set. A handler with GiveUpAfter does not inherit the worker's MaxAttempts.
func (l Limits) withDefaults(worker Limits, holdsNoTransaction bool) Limits {
	if l.GiveUpAfter > 0 {
		worker.MaxAttempts = 0
	}
	l.MaxAttempts = cmp.Or(l.MaxAttempts, worker.MaxAttempts, unlimited)
	timeout := TransactionTimeout
	if holdsNoTransaction {
		timeout = CallTimeout
	}
	if l.AnswerWithin > 0 {
		timeout = min(timeout, l.AnswerWithin)
	}
	l.Timeout = cmp.Or(l.Timeout, worker.Timeout, timeout)
	return l
}

// expired reports whether a message that has been failing or deferred for the duration d has reached GiveUpAfter.
func (l Limits) expired(d time.Duration) bool { return l.GiveUpAfter > 0 && d >= l.GiveUpAfter }

// DefaultPeriod returns how long a message is retried after its first failure if neither MaxAttempts nor GiveUpAfter is set. That is
// 22.5 hours, unless an attempt may take longer than CallTimeout.
//
// The period leaves room for two attempts within lastStart: the first, which starts before the period, and the one before the last,
// whose retry delay can be based on the time at which it started.
func (l Limits) DefaultPeriod() time.Duration {
	attempt := max(l.Timeout, CallTimeout)
	if l.AnswerWithin < lastStart { // after a longer wait, even the second attempt is too late, so a shorter period would not help
		attempt = max(attempt, l.AnswerWithin)
	}
	return max(lastStart-lateStart-2*attempt, shortestPeriod)
}

// hasDefaultPeriod reports whether only DefaultPeriod limits the retries. Unlike GiveUpAfter, it counts only failed attempts.
func (l Limits) hasDefaultPeriod() bool { return l.GiveUpAfter == 0 && l.MaxAttempts == unlimited }

// period returns for how long failed attempts are retried, and how much of that time the message has used by now and had used at its
// latest failed attempt. The length is zero if only the number of attempts is limited.
func (l Limits) period(h *History) (length, used, usedAtFailure time.Duration) {
	if l.hasDefaultPeriod() {
		return l.DefaultPeriod(), h.AttemptedFor, h.AttemptSpan
	}
	return l.GiveUpAfter, h.FailingFor, h.FailureSpan
}
