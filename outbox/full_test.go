package outbox_test

import (
	"errors"
	"log/slog"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/outbox"
	"github.com/jetboxhq/jetbox/outbox/internal/route"
)

func TestRelay_IsReadyWithAFullStreamOnlyIfAWorkerIsDrainingIt(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t)
	l.stream.MaxMsgs, l.stream.Retention = 1, jetstream.WorkQueuePolicy
	l.insert(0, 3)
	r, err := outbox.NewRelay(l.db.Config().ConnConfig, l.dial, outbox.RelayConfig{
		Streams: []jetstream.StreamConfig{l.stream}, Logger: slog.New(slog.NewTextHandler(testWriter{t}, nil)),
	})
	if err != nil {
		t.Fatal(err)
	}
	testenv.Start(t, r.Run)
	testenv.Eventually(t, "a report of the full stream", func() bool { return route.IsFull(r.Ready(t.Context())) })
	if full, ok := errors.AsType[*streams.FullError](r.Ready(t.Context())); !ok || full.Stream != l.stream.Name {
		t.Errorf("Ready = %v, want a FullError for stream %s", r.Ready(t.Context()), l.stream.Name)
	}
	consumer, err := l.js.CreateConsumer(t.Context(), l.stream.Name, jetstream.ConsumerConfig{Durable: "slow"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := consumer.Next(); err != nil {
		t.Fatal(err)
	}
	testenv.Eventually(t, "the relay to be ready", func() bool { return r.Ready(t.Context()) == nil })
	if l.caughtUp() {
		t.Error("the stream is no longer full")
	}
}
