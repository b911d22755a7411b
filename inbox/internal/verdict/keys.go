package verdict

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"
)

// A service often refuses only one customer, who has exceeded a quota. A busy answer for a message with a key therefore trips a
// circuit breaker for that key alone. The breaker for the whole handler trips only if the refusals do not depend on the key.

const (
	// severalKeys is how many further keys must be refused, without a success in between, before the service counts as busy for all keys.
	severalKeys = 3
	// maxKeys limits the number of keys that have a circuit breaker of their own.
	maxKeys = 10_000
)

// keyBreakers holds the circuit breakers of the keys that have recently been refused.
type keyBreakers struct {
	n       atomic.Int32 // the length of all, so that the usual case needs no lock
	refused atomic.Int32 // how many further keys have been refused since the last success

	mu  sync.Mutex
	all map[string]*breaker
}

// of returns the breaker of key, or nil if it has none.
func (k *keyBreakers) of(key string) *breaker {
	if k.n.Load() == 0 {
		return nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.all[key]
}

// refuse records a refusal of key, and returns the key's breaker. It returns nil if the refusal applies to all keys.
func (k *keyBreakers) refuse(key string, like *breaker) *breaker {
	k.mu.Lock()
	defer k.mu.Unlock()
	if b := k.all[key]; b != nil {
		return b
	}
	if k.refused.Add(1) >= severalKeys || len(k.all) >= maxKeys {
		return nil
	}
	if k.all == nil {
		k.all = map[string]*breaker{}
	}
	k.all[key] = &breaker{log: like.log, forKey: true}
	k.n.Store(int32(len(k.all)))
	return k.all[key]
}

// done records a success of a message with the given key.
func (k *keyBreakers) done(key string) {
	if k.refused.Load() > 0 {
		k.refused.Store(0)
	}
	if b := k.of(key); b != nil {
		b.successes.Add(1)
	}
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
