package processor

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

func TestLookahead_ReplacesOneCheckOfAFirstAttemptFor100ms(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(d, loaded *delivery.Delivery){
		"valid":         func(_, _ *delivery.Delivery) { time.Sleep(100 * time.Millisecond) },
		"expired":       func(_, _ *delivery.Delivery) { time.Sleep(101 * time.Millisecond) },
		"plain handler": func(d, _ *delivery.Delivery) { d.Handler.AnswersInTransaction = false },
		"with a turn":   func(d, _ *delivery.Delivery) { d.Env.Turn = "1" },
		"redelivered":   func(d, _ *delivery.Delivery) { d.Meta.NumDelivered = 2 },
		"paused":        func(_, loaded *delivery.Delivery) { loaded.State = delivery.OnHold },
		"retry":         func(_, loaded *delivery.Delivery) { loaded.Attempt = 2 },
	} {
		synctest.Test(t, func(t *testing.T) {
			h := &delivery.Handler{Outside: true, AnswersInTransaction: true}
			d := &delivery.Delivery{Handler: h, Message: delivery.Message{Meta: &jetstream.MsgMetadata{NumDelivered: 1}}}
			loaded := &delivery.Delivery{Handler: h, History: delivery.History{Attempt: 1, Lineage: new("timeline")}}
			l := lookahead{copies: map[*delivery.Delivery]*delivery.Delivery{d: loaded}, loadedAt: time.Now()}
			change(d, loaded)
			if got, want := l.apply(d), name == "valid"; got != want || (d.History == loaded.History && d.Lineage != nil) != want {
				t.Errorf("%s: apply = %t with %+v, want %t", name, got, d.History, want)
			}
			if l.apply(d) {
				t.Errorf("%s: the second apply returned true", name)
			}
		})
	}
}
