package queue

import (
	"log/slog"
	"strconv"
	"testing"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
)

func TestQueue_DispatchesEveryJobWhileItsHandlerAlternatesBetweenCallingAndSkipping(t *testing.T) {
	t.Parallel()
	for name, key := range map[string]func(int) string{"with keys": strconv.Itoa, "without keys": func(int) string { return "" }} {
		t.Run(name, func(t *testing.T) {
			h := &delivery.Handler{Skips: &delivery.Skips{}, Speed: &delivery.Speed{}, Gate: verdict.NewGate(slog.New(slog.DiscardHandler))}
			for !h.Skips.Prevail() {
				h.Skips.Record(true)
			}
			go func() {
				for t.Context().Err() == nil {
					h.Skips.Record(!h.Skips.Prevail())
				}
			}()
			const jobs = 20
			q := New(1, jobs)
			for range 5000 {
				for n := range jobs {
					d := waiting(key(n), 1, joinWait)
					d.Handler = h
					q.Put(d)
				}
				taken := 0
				for batch := q.Take(now()); batch != nil; batch = q.Take(now()) {
					taken += len(batch)
					q.Finish(batch)
				}
				if taken != jobs {
					t.Fatalf("the queue dispatched %d of %d jobs", taken, jobs)
				}
			}
		})
	}
}
