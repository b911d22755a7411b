package queue

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

// newCalls returns a queue of n concurrent external calls.
func newCalls(n int) *Queue {
	q := New(n, 1)
	q.UseWindows()
	return q
}

// putCalls adds n messages of h with the given key to q.
func putCalls(q *Queue, h *delivery.Handler, key string, n int) {
	for range n {
		d := waiting(key, 1, 0)
		d.Handler, d.Env.ID = h, uuid.New()
		q.Put(d)
	}
}

func TestQueue_StartsAJobWithin30SecondsBehindCallsThatHang(t *testing.T) {
	t.Parallel()
	for _, hanging := range []int{4, 8, 20, 31} {
		synctest.Test(t, func(t *testing.T) {
			q := newCalls(32)
			h := &delivery.Handler{Outside: true, Skips: &delivery.Skips{}, Window: delivery.NewWindow(32, false, delivery.CallTimeout)}
			putCalls(q, h, "", hanging+1)
			start := time.Now()
			for range hanging + 1 {
				q.Take(nil)
			}
			if waited := time.Since(start); waited == 0 || waited > 30*time.Second {
				t.Errorf("the job behind %d calls has started after %v, want a delay of up to 30s", hanging, waited)
			}
		})
	}
}
