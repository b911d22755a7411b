package outbox_test

import (
	"errors"
	"log/slog"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/tables/control"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
	"github.com/jetboxhq/jetbox/outbox"
	"github.com/jetboxhq/jetbox/outbox/internal/subscription"
)

func TestRelay_ReportsARefusedConnectionAsErrConnect(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	db := l.db.Config().ConnConfig
	db.Database += "_missing"
	r, err := outbox.NewRelay(db, l.dial, outbox.RelayConfig{Streams: []jetstream.StreamConfig{l.stream}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	testenv.Start(t, r.Run)
	testenv.Eventually(t, "the error", func() bool { return errors.Is(r.Ready(t.Context()), database.ErrConnect) })
}

func TestStoredTexts_ThatIdentifyAKindAreThoseOfSchema250(t *testing.T) {
	t.Parallel()
	for released, current := range map[string]string{
		"the declared streams have changed":                             control.DeclaredAnew,
		"another process has taken the lead":                            control.MovedHere,
		"an operator asked for a replay":                                control.Replayed,
		"stalled: no progress for at least 10 seconds":                  subscription.Stalled,
		"its ID is too old or too new to know whether it was processed": deadletter.ErrForgotten.Error(),
		"handler timeout":                                               deadletter.ErrTimeout.Error(),
	} {
		if current != released {
			t.Errorf("%q has become %q, so the rows that earlier releases have stored would no longer be recognized", released, current)
		}
	}
}
