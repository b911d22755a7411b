package outbox_test

import (
	"net/url"
	"strconv"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox"
)

// The leaf node acknowledges each message first, and its stream holds more messages than ours.
func TestRelay_BelievesOnlyTheAcksOfItsOwnStream(t *testing.T) {
	t.Parallel()
	port := testenv.FreePort(t)
	hub := testenv.OwnNATS(t, func(o *server.Options) {
		o.ServerName, o.JetStreamDomain, o.LeafNode.Host, o.LeafNode.Port = "hub", "hub", "127.0.0.1", port
	})
	leaf := testenv.OwnNATS(t, func(o *server.Options) {
		o.ServerName, o.JetStreamDomain = "leaf", "leaf"
		o.LeafNode.Remotes = []*server.RemoteLeafOpts{{URLs: []*url.URL{{Scheme: "nats", Host: "127.0.0.1:" + strconv.Itoa(port)}}}}
	})
	l := newLabOn(t, leaf.URL())
	theirs := l.stream // the leaf node's stream even has the same name as ours
	if _, err := l.js.CreateStream(t.Context(), theirs); err != nil {
		t.Fatal(err)
	}
	for range 300 {
		if _, err := l.js.Publish(t.Context(), l.prefix+".before", nil); err != nil {
			t.Fatal(err)
		}
	}
	reg := prometheus.NewRegistry()
	l.stream.MaxMsgs = 150
	l.relay(func(c *outbox.RelayConfig) {
		c.Streams, c.APIPrefix, c.Metrics = []jetstream.StreamConfig{l.stream}, "$JS.hub.API", reg
	})
	l.insert(0, 100)
	l.waitCaughtUp()
	l.insert(100, 1)
	l.waitCaughtUp()
	l.insert(101, 100) // more messages than the stream has room for
	testenv.Eventually(t, "a full stream", func() bool { return counted(t, reg, "outbox_publish_failures_total") > 0 })
	js, err := jetstream.New(testenv.Dial(t, hub.URL()))
	if err != nil {
		t.Fatal(err)
	}
	s, err := js.Stream(t.Context(), l.stream.Name)
	if err != nil {
		t.Fatal(err)
	}
	if got := s.CachedInfo().State; got.LastSeq != 150 || l.caughtUp() {
		t.Errorf("the hub's stream has %d messages, want each of 150 once, and the others to wait", got.LastSeq)
	}
	if err := s.Purge(t.Context()); err != nil {
		t.Fatal(err)
	}
	l.waitCaughtUp()
	if info, err := s.Info(t.Context()); err != nil || info.State.LastSeq != 201 || counted(t, reg, "outbox_rewinds_total") != 0 {
		t.Errorf("the hub's stream has had %d messages, %v, want each of 201 once", info.State.LastSeq, err)
	}
}
