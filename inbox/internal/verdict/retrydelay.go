package verdict

import (
	"errors"
	"math/rand/v2"
	"time"
)

// MaxRetryDelay bounds the pause between two attempts at a message that only a number of attempts ends.
const MaxRetryDelay = 5 * time.Minute

// LongestDelay bounds the pause between two attempts at a message that its handler gives up after a time: the pauses grow to
// a 24th of it, such as three hours of three days. So there are about 50 attempts, however long the time is.
func LongestDelay(giveUpAfter time.Duration) time.Duration { return max(MaxRetryDelay, giveUpAfter/24) }

// RetryDelay returns the pause between two attempts at a message: attempt, counted from 1, has failed with err.
type RetryDelay func(attempt int, err error) time.Duration

// DoublingRetryDelay returns the default pauses: first after the first attempt, and twice the last one after each
// further attempt, up to longest. Up to half of each pause is cut at random, so that messages that failed
// together do not come back together. The function jetbox.fail has the same pauses for consumers that are no Worker.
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

// RetryDelay returns how long a message waits after attempt has failed with err: the delay that the handler asked for,
// or that of the worker. Messages of a busy handler come one after another once it takes messages again.
func (j *Judge) RetryDelay(attempt int, err error) time.Duration {
	var asked time.Duration
	later, ok := errors.AsType[*RetryError](err)
	if ok {
		asked = max(later.After, 0)
	}
	busy, isBusy := errors.AsType[*BusyError](err)
	switch {
	case isBusy && busy.alike:
		return max(j.await(&j.streak.breaker), asked)
	case isBusy:
		return j.await(&j.breaker)
	case ok:
		return asked
	}
	return max(j.retryDelay(attempt, err), 0)
}

// await returns how long a message waits for g. If the handler is away, any worker may put messages to sleep and then end. So every
// worker that finds the handler away calls for a wake-up once the handler works again.
func (j *Judge) await(g *breaker) time.Duration {
	if g.isDown() {
		j.asleep.Store(true)
	}
	return g.wait()
}
