package outbox_test

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox"
)

// A deployment removes the old relay as soon as the new one is ready.
func TestRelay_IsReadyToStandByOnceNATSHasTakenItsSettings(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.relay()
	l.insert(0, 1)
	l.waitCaughtUp()
	standBy := func(change func(*jetstream.StreamConfig)) *outbox.Relay {
		cfg := l.stream
		change(&cfg)
		r, err := outbox.NewRelay(l.db.Config().ConnConfig, l.dial, outbox.RelayConfig{Streams: []jetstream.StreamConfig{cfg}})
		if err != nil {
			t.Fatal(err)
		}
		testenv.Start(t, r.Run)
		return r
	}
	bad := standBy(func(c *jetstream.StreamConfig) { c.Replicas = 3 }) // this is invalid, because there is only one NATS server
	testenv.Eventually(t, "the reason", func() bool {
		err := bad.Ready(t.Context())
		return err != nil && strings.Contains(err.Error(), "replicas > 1 not supported")
	})
	good := standBy(func(c *jetstream.StreamConfig) { c.MaxMsgs = 1000 })
	testenv.Eventually(t, "the other one to be ready", func() bool { return good.Ready(t.Context()) == nil })
	s, err := l.js.Stream(t.Context(), l.stream.Name)
	if err != nil || s.CachedInfo().Config.MaxMsgs != 1000 {
		t.Errorf("the stream has %+v, %v, want the new limit", s.CachedInfo().Config, err)
	}
	l.insert(1, 1) // the first relay is still the leader
	l.waitCaughtUp()
	if err := bad.Ready(t.Context()); err == nil {
		t.Error("the relay whose settings were refused is ready")
	}
}
