package processor

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

func TestLookahead_ReplacesOneCheckOfAFirstAttemptFor80ms(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(l *lookahead, d, loaded *delivery.Delivery){
		"valid":              func(_ *lookahead, _, _ *delivery.Delivery) { time.Sleep(80 * time.Millisecond) },
		"expired":            func(_ *lookahead, _, _ *delivery.Delivery) { time.Sleep(81 * time.Millisecond) },
		"duplicate finished": func(l *lookahead, _, loaded *delivery.Delivery) { l.forget([]*delivery.Delivery{loaded}) },
		"in batches":         func(_ *lookahead, d, _ *delivery.Delivery) { d.Handler.TakesBatches = true },
		"with a turn":        func(_ *lookahead, d, _ *delivery.Delivery) { d.Env.Turn = "1" },
		"published again":    func(_ *lookahead, d, _ *delivery.Delivery) { d.Env.Resend = "1" },
		"redelivered":        func(_ *lookahead, d, _ *delivery.Delivery) { d.Meta.NumDelivered = 2 },
		"paused":             func(_ *lookahead, _, loaded *delivery.Delivery) { loaded.State = delivery.OnHold },
		"with a history":     func(_ *lookahead, _, loaded *delivery.Delivery) { loaded.State = delivery.NotNow },
	} {
		synctest.Test(t, func(t *testing.T) {
			h := &delivery.Handler{Outside: true}
			d := &delivery.Delivery{Handler: h, Message: delivery.Message{Meta: &jetstream.MsgMetadata{NumDelivered: 1}}}
			loaded := &delivery.Delivery{Handler: h, History: delivery.History{Attempt: 1, Lineage: new("timeline")}}
			l := &lookahead{current: &check{began: time.Now(), copies: map[*delivery.Delivery]*delivery.Delivery{d: loaded}, ended: map[uuid.UUID]bool{}}}
			change(l, d, loaded)
			if got, want := l.apply(d), name == "valid"; got != want || (d.History == loaded.History && d.Lineage != nil) != want {
				t.Errorf("%s: apply = %t with %+v, want %t", name, got, d.History, want)
			}
			if l.apply(d) {
				t.Errorf("%s: the second apply returned true", name)
			}
		})
	}
}
