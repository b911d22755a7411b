package verdict

import (
	"cmp"
	"errors"
	"math/rand/v2"
	"time"
)

// MaxRetryDelay is the maximum retry delay for handlers that have no GiveUpAfter.
const MaxRetryDelay = 5 * time.Minute

// UntilWoken is the retry delay of a message that should wait until Judge.Wake resumes it.
const UntilWoken = 100 * 365 * 24 * time.Hour

// SleepTime returns how long a message that was deferred with err and UntilWoken waits if nothing resumes it.
func SleepTime(err error) time.Duration {
	if isLockWait(err) {
		return MaxRetryDelay + time.Minute + rand.N(MaxRetryDelay)
	}
	return longestSleep/2 + rand.N(longestSleep/2)
}

// LongestDelay returns the maximum retry delay for a handler with the given GiveUpAfter. The maximum is 1/24 of
// GiveUpAfter, but at least MaxRetryDelay. For example, three days give a maximum of three hours. A message therefore gets
// about 50 attempts, however long GiveUpAfter is.
func LongestDelay(giveUpAfter time.Duration) time.Duration { return max(MaxRetryDelay, giveUpAfter/24) }

// RetryDelay returns the delay before the next attempt, after the given attempt has failed with err. Attempts are
// numbered from 1.
type RetryDelay func(attempt int, err error) time.Duration

// DoublingRetryDelay returns the default exponential backoff. The delay starts at first and doubles with each attempt,
// up to longest. Jitter shortens each delay by up to half, so that messages that failed together are not retried
// together. The SQL function jetbox.fail uses the same delays for consumers that do not use Worker.
func DoublingRetryDelay(first, longest time.Duration) RetryDelay {
	return func(attempt int, _ error) time.Duration {
		d := first
		for n := 1; n < attempt && d < longest; n++ {
			d *= 2
		}
		d = min(d, longest)
		return d/2 + rand.N(d/2+1)
	}
}

// RetryDelay returns the delay after attempt has failed with err: the delay that the handler requested, or else the
// worker's backoff. The retries of a busy handler's messages are spread out over time.
func (j *Judge) RetryDelay(attempt int, err error) time.Duration {
	var asked time.Duration
	later, ok := errors.AsType[*RetryError](err)
	if ok {
		asked = max(later.After, 0)
	}
	busy, isBusy := errors.AsType[*BusyError](err)
	switch {
	case isBusy && isLockWait(err) && busy.NotCalled:
		j.asleep.Store(true)
		return j.LockWaits.retryDelay()
	case isBusy && isLockWait(err):
		return 2*FirstPause + rand.N(2*FirstPause)
	case isBusy && busy.alike:
		return max(j.await(&j.streak.breaker, busy), asked)
	case isBusy && busy.closed:
		return max(j.await(&j.breaker, busy), asked)
	case isBusy:
		return j.await(cmp.Or(busy.by, &j.breaker), busy)
	case ok:
		return asked
	}
	return max(j.retryDelay(attempt, err), 0)
}

// await returns the delay that the breaker g assigns to a deferred message. If the handler is down, await also arranges
// for Wake to resume deferred messages once the handler has recovered. Every worker does this, because the worker that
// gave a message a long delay may have exited by then.
func (j *Judge) await(g *breaker, busy *BusyError) time.Duration {
	if g.isDown() && !g.scope.isKeyed() {
		j.asleep.Store(true)
	}
	return g.wait(busy)
}
