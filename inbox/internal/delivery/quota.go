package delivery

import (
	"sync"
	"sync/atomic"
	"time"
)

// Quota limits how many of a queue's Slots one handler may occupy. Unlike a Window, it counts a call that ignores its timeout for as long
// as that call keeps its slot. It is safe for concurrent use. A nil Quota is unlimited.
type Quota struct {
	most int64
	held atomic.Int64
}

// NewQuota returns a quota of the given number of slots.
func NewQuota(slots int) *Quota { return &Quota{most: int64(slots)} }

// Enter counts a slot, and returns an idempotent function that stops counting it. It returns nil if the quota is used up.
func (q *Quota) Enter() (leave func()) {
	if q == nil {
		return func() {}
	}
	for held := q.held.Load(); held < q.most; held = q.held.Load() {
		if q.held.CompareAndSwap(held, held+1) {
			return sync.OnceFunc(func() { q.held.Add(-1) })
		}
	}
	return nil
}

// isInUse reports whether the handler has a quota, and occupies a slot.
func (q *Quota) isInUse() bool { return q != nil && q.held.Load() > 0 }

// IsStalled reports whether h has running calls in a queue with a reserved call, and none of its calls has succeeded for the duration d.
func (h *Handler) IsStalled(d time.Duration) bool {
	return h != nil && h.Quota.isInUse() && time.Since(h.Window.lastSuccess()) >= d
}
