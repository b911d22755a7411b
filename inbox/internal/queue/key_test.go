package queue

import (
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"pgregory.net/rapid"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/job/wire"
)

func TestQueue_LetsTheJobOfAnEventWaitOnlyForItsOwnHandler(t *testing.T) {
	t.Parallel()
	isEvent := func(d *delivery.Delivery) bool { return d.Env.Headers != nil }
	exclude := func(a, b *delivery.Delivery) bool { return a.Handler == b.Handler || !isEvent(a) && !isEvent(b) }
	rapid.Check(t, func(t *rapid.T) {
		q, handlers := New(8, 1), []*delivery.Handler{{Outside: true}, {Outside: true}, {Outside: true}}
		var queued, running []*delivery.Delivery
		arrived := time.Now().Add(-time.Hour)
		t.Repeat(map[string]func(*rapid.T){
			"put": func(t *rapid.T) {
				d := waiting("customer", 1, 0)
				arrived = arrived.Add(time.Second)
				d.Arrived, d.Handler = arrived, handlers[rapid.IntRange(0, 2).Draw(t, "handler")]
				if rapid.Bool().Draw(t, "event") {
					d.Env.Headers = nats.Header{wire.EventIDHeader: {"1"}}
				}
				queued = append(queued, d)
				q.Put(d)
			},
			"finish": func(t *rapid.T) {
				if len(running) > 0 {
					i := rapid.IntRange(0, len(running)-1).Draw(t, "job")
					q.Finish(running[i : i+1])
					running = slices.Delete(slices.Clone(running), i, i+1)
				}
			},
			"": func(t *rapid.T) {
				for batch := q.Take(now()); batch != nil; batch = q.Take(now()) {
					if slices.ContainsFunc(running, func(o *delivery.Delivery) bool { return exclude(o, batch[0]) }) {
						t.Fatal("two jobs of one key run at once")
					}
					queued, running = delivery.Without(queued, batch), append(running, batch[0])
				}
				for _, d := range queued {
					if len(running) == 0 || isEvent(d) && !slices.ContainsFunc(running, func(o *delivery.Delivery) bool { return o.Handler == d.Handler }) {
						t.Fatal("a job is waiting although it could start")
					}
				}
			},
		})
	})
}
