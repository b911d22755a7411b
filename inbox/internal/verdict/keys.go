package verdict

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"
)

// A service often refuses only one customer, who has exceeded a quota. A busy response for a message with a key therefore trips a
// circuit breaker for that key alone. If several keys are refused in a row, the service may be down, or those keys may all be over
// their quotas. Two shared breakers then limit the calls: one for the keys that have been refused, and one with a short pause for
// all other messages, so that a healthy key is not delayed for long.

const (
	// severalKeys is how many further keys must be refused, without a success in between, before the shared breakers trip.
	severalKeys = 3
	// maxKeys limits the number of keys that have a circuit breaker of their own.
	maxKeys = 10_000
)

// keyBreakers holds the circuit breakers of the keys that have recently been refused.
type keyBreakers struct {
	n      atomic.Int32 // the length of all, so that the usual case needs no lock
	inARow atomic.Int32 // how many further keys have been refused since the last success

	refused, others breaker // the shared breakers

	mu  sync.Mutex
	all map[string]*breaker
}

// of returns the breakers that apply to the messages of key. own is nil if the key has not been refused recently.
func (k *keyBreakers) of(key string) (own, shared *breaker) {
	if k.n.Load() > 0 {
		k.mu.Lock()
		own = k.all[key]
		k.mu.Unlock()
	}
	if own != nil && own.successes.Load() == 0 {
		return own, &k.refused
	}
	return own, &k.others
}

// refuse trips the breakers for a refusal of key, and returns the key's own breaker. It returns nil if too many keys already have a
// breaker.
func (k *keyBreakers) refuse(key string, err error) *breaker {
	k.mu.Lock()
	defer k.mu.Unlock()
	own := k.all[key]
	further := own == nil || own.successes.Load() > 0
	if further {
		k.inARow.Add(1)
	}
	several := k.inARow.Load() >= severalKeys
	if own == nil {
		if len(k.all) >= maxKeys {
			return nil
		}
		own = &breaker{log: k.others.log, scope: oneKey}
		if several { // the shared breaker logs once for all keys
			own.log = k.refused.log
		}
		k.all[key] = own
		k.n.Store(int32(len(k.all)))
	}
	own.trip(err)
	if several {
		k.refused.trip(err)
	}
	if several && further {
		k.others.trip(err)
	}
	return own
}

// forget removes the breakers that have been closed for a long time.
func (k *keyBreakers) forget() {
	k.mu.Lock()
	defer k.mu.Unlock()
	maps.DeleteFunc(k.all, func(_ string, b *breaker) bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		return b.why != nil && time.Since(b.closesAt) > MaxRetryDelay+longestPause
	})
	k.n.Store(int32(len(k.all)))
}
