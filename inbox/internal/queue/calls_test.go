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

func TestQueue_CountsMessagesAsStalledOnlyWhileTheirHandlerDoesNotSucceed(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"", "k"} {
		synctest.Test(t, func(t *testing.T) {
			q := newCalls(8)
			h := &delivery.Handler{Outside: true, Skips: &delivery.Skips{}, Window: delivery.NewWindow(1, true, time.Hour), Quota: delivery.NewQuota(7)}
			putCalls(q, h, key, 21)
			q.Take(nil)
			early := q.Stalled()
			time.Sleep(stallAfter)
			silent := q.Stalled()
			h.Window.Succeeded(time.Second)
			if recovered := q.Stalled(); early != 0 || silent != 20 || recovered != 0 {
				t.Errorf("key %q: %d, %d and %d messages are stalled, want 0, 20 and 0", key, early, silent, recovered)
			}
			time.Sleep(stallAfter)
			if stuck, released := q.Stuck(), len(q.Release(20)); stuck != 20 || released != 20 || len(q.Empty()) != 0 {
				t.Errorf("key %q: %d messages are stuck and %d were released, want all 20", key, stuck, released)
			}
		})
	}
}
