package natsserver

import (
	"net/url"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func TestServer_KeepsItsPortAndStreamsOverARestart(t *testing.T) {
	t.Parallel()
	n := start(t)
	before := n.URL()
	js := connectJS(t, n)
	if _, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}}); err != nil {
		t.Fatal(err)
	}
	if _, err := js.Publish(t.Context(), "s", nil); err != nil {
		t.Fatal(err)
	}
	restart(t, n, func() {})
	if n.URL() != before {
		t.Errorf("URL = %s, want %s as before", n.URL(), before)
	}
	s, err := connectJS(t, n).Stream(t.Context(), "S")
	if err != nil {
		t.Fatal(err)
	}
	if got := s.CachedInfo().State.Msgs; got != 1 {
		t.Errorf("messages = %d, want 1", got)
	}
	restart(t, n, func() {
		if err := os.RemoveAll(n.StoreDir()); err != nil {
			t.Fatal(err)
		}
	})
	if _, err := connectJS(t, n).Stream(t.Context(), "S"); err == nil {
		t.Error("the stream outlived its disk")
	}
	if err := n.Stop(); err != nil {
		t.Fatal(err)
	}
	again, err := Start(n.dir, 0)
	if err != nil {
		t.Fatal(err)
	}
	if again.URL() != before {
		t.Errorf("another process finds it at %s, want %s as before", again.URL(), before)
	}
	if err := again.Stop(); err != nil {
		t.Error(err)
	}
}

// To sync each message makes a work queue 15 times slower, and nobody needs it: the
// outbox has what a power cut takes from NATS.
func TestServer_SyncsNowAndThenHereAndInTheShippedConfiguration(t *testing.T) {
	t.Parallel()
	shipped, err := server.ProcessConfigFile("../../../deploy/nats.conf")
	if err != nil {
		t.Fatal(err)
	}
	for name, o := range map[string]*server.Options{"deploy/nats.conf": shipped, "Start": &start(t).options} {
		if o.SyncAlways || o.SyncInterval != 0 {
			t.Errorf("%s: sync always %t, interval %s, want the server's default", name, o.SyncAlways, o.SyncInterval)
		}
	}
}

func TestServer_RefusesWhatIsInUse(t *testing.T) {
	t.Parallel()
	n := start(t)
	if _, err := Start(n.dir, 0); err == nil || !strings.Contains(err.Error(), "another process is using "+n.dir) {
		t.Errorf("start on the same directory = %v, want a refusal", err)
	}
	u, err := url.Parse(n.URL())
	if err != nil {
		t.Fatal(err)
	}
	port, err := strconv.Atoi(u.Port())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Start(t.TempDir(), port); err == nil || !strings.Contains(err.Error(), "address already in use") {
		t.Errorf("start on the same port = %v, want the reason", err)
	}
}

func start(t *testing.T, tune ...func(*server.Options)) *Server {
	t.Helper()
	n, err := Start(t.TempDir(), 0, tune...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := n.Stop(); err != nil {
			t.Error(err)
		}
	})
	return n
}

func restart(t *testing.T, n *Server, between func()) {
	t.Helper()
	if err := n.Stop(); err != nil {
		t.Fatal(err)
	}
	between()
	if err := n.Start(); err != nil {
		t.Fatal(err)
	}
}

func connectJS(t *testing.T, n *Server) jetstream.JetStream {
	t.Helper()
	nc, err := nats.Connect(n.URL())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	return js
}
