package verdict

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

// breaker is a circuit breaker that blocks the calls of a handler while the service that the handler calls is busy. It
// also spreads the redeliveries of deferred messages over time. The redeliveries start at the rate that the service
// accepted before it became busy. The rate then grows, because the earlier rate may have been limited by demand rather
// than by the service. If the rate gets too high, the breaker trips again.
//
// If the breaker trips repeatedly without a success in between, the service is considered down. Some messages are then
// retried early as probes, and the number of probes shrinks with each trip. The other messages are deferred for a long
// time, because each redelivery has a cost. Judge.Wake makes the deferred messages due early once the service has
// recovered.
type breaker struct {
	log       *slog.Logger
	forKey    bool         // the breaker blocks the messages of only one key
	successes atomic.Int64 // the number of successful calls since the breaker last tripped

	mu       sync.Mutex
	why      error
	closesAt time.Time     // calls are blocked until this time
	pause    time.Duration // for how long the last trip blocked calls
	next     time.Time     // the time at which the most recently deferred message will be redelivered
	window   time.Duration // how long the breaker was last closed (counted up to the length of pause), plus the pause that followed
	rate     int64         // the redeliveries per window: starts at the successes per window before the trip, and grows by one for each deferred message
	trips    int           // consecutive trips without a success
	probes   int           // how many more messages are redelivered early to probe the failing service
}

const (
	// FirstPause is how long the breaker initially blocks calls if a BusyError specifies no delay.
	FirstPause   = time.Second
	longestPause = time.Minute
	longestSleep = time.Hour
	firstProbes  = 1000 // the number of messages that are retried early while the service's capacity is unknown
)

// trip opens the breaker if err, the result of a call, is a BusyError.
func (b *breaker) trip(err error) {
	e, busy := errors.AsType[*BusyError](err)
	b.mu.Lock()
	defer b.mu.Unlock()
	closedFor := time.Since(b.closesAt)
	if !busy || closedFor < 0 { // a call that started before the breaker opened does not trip it again
		return
	}
	level := slog.LevelDebug
	successes := b.successes.Swap(0)
	if successes > 0 {
		b.trips = 0
	}
	b.probes = max(firstProbes>>b.trips, 10)
	b.trips++
	if closedFor > longestPause {
		// The breaker has been closed for a long time. The average rate of successes over such a period says nothing
		// about the service's capacity, so discard the count and the previous pause.
		level, successes, b.pause = slog.LevelWarn, 0, 0
	}
	switch {
	case e.After > 0:
		b.pause = e.After
	case successes > 0:
		b.pause = FirstPause
	case e.alike: // the handler itself is broken, so keep the pause short: there is no overloaded service to protect
		b.pause = min(max(2*b.pause, FirstPause), 10*time.Second)
	default:
		b.pause = min(max(2*b.pause, FirstPause), longestPause)
	}
	// The redelivery rate grows once per window. Cap the window, so that the rate still grows quickly after a long quiet
	// period.
	b.window = min(closedFor, b.pause) + b.pause
	b.rate = int64(float64(successes) * b.window.Seconds() / (closedFor + b.pause).Seconds())
	if successes == 0 || e.closed { // the service's capacity is unknown
		b.window, b.rate = b.pause, firstProbes
	}
	b.why, b.closesAt = err, time.Now().Add(b.pause)
	what := "the handler is busy, so its messages are being deferred"
	if b.forKey {
		what = "the handler is busy for one key, so the messages of that key are being deferred"
	} else if e.alike {
		what = "the handler is failing with the same error for all messages, so they are being deferred: processing resumes automatically once the handler is fixed"
	}
	b.log.Log(context.Background(), level, what, slog.Duration("pause", b.pause), slog.Any("error", err))
}

// cause returns the error that tripped the breaker while it is open, and nil otherwise.
func (b *breaker) cause() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if time.Now().Before(b.closesAt) {
		return b.why
	}
	return nil
}

// isDown reports whether the breaker has tripped at least twice without a successful call in between.
func (b *breaker) isDown() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.trips > 1
}

// wait returns the delay for the next deferred message.
func (b *breaker) wait() time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.trips > 1 && !b.forKey { // Judge.Wake cannot tell when one key has recovered
		if b.probes--; b.probes < 0 {
			return longestSleep/2 + rand.N(longestSleep/2)
		}
	}
	now := time.Now()
	if b.next = b.next.Add(b.window / time.Duration(max(b.rate, 1))); b.next.Before(b.closesAt) {
		b.next = b.closesAt
	}
	b.rate++
	pause := max(b.closesAt.Sub(now), 0)
	behind := b.next.Sub(now) - pause
	if behind > MaxRetryDelay {
		behind = MaxRetryDelay/2 + rand.N(MaxRetryDelay/2)
	}
	return pause + behind
}
