package queue

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

func TestQueue_RunsExternalCallsOfOneKeyConcurrentlyIfTheyHaveTheirTurn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		q := New(8, 1)
		put := func(id uuid.UUID, turn string) {
			d := delivery.Local(&nats.Msg{}, "w")
			d.Env.ID, d.Env.Key, d.Env.Turn, d.Handler = id, "tenant", turn, &delivery.Handler{Outside: true}
			q.Put(d)
		}
		twice := uuid.New()
		put(twice, "given")
		put(twice, "given")
		put(uuid.New(), "given")
		put(uuid.New(), "")
		put(uuid.New(), "")
		done := make(chan struct{})
		time.AfterFunc(time.Minute, func() { close(done) })
		running := 0
		for q.Take(done) != nil {
			running++
		}
		if running != 3 {
			t.Errorf("%d calls run concurrently, want the two messages with a turn and the first one without", running)
		}
	})
}
