package natsconn_test

import (
	"net/url"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/lab/proxy"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/nats/natsconn"
)

func TestDial_LeavesASilentServerEvenIfAWriteIsBlocked(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	server, err := url.Parse(testenv.NATSURL(t))
	if err != nil {
		t.Fatal(err)
	}
	link, err := proxy.Listen(server.Host)
	if err != nil {
		t.Fatal(err)
	}
	testenv.Start(t, link.Run)
	idle, err := natsconn.Config{URL: server.String()}.Dial("idle", "")
	if err != nil {
		t.Fatal(err)
	}
	defer idle.Close()
	busy, err := natsconn.Config{URL: link.Addr() + "," + server.String()}.Dial("busy", "", nats.DontRandomize())
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()

	link.Hold(proxy.ToServer)
	link.Hold(proxy.ToClient)
	began, subject := time.Now(), testenv.Subject(t)
	testenv.Eventually(t, "the connection to move to the other server", func() bool {
		return busy.Publish(subject, make([]byte, 500_000)) == nil && busy.Stats().Reconnects > 0
	})
	if took := time.Since(began); took > 20*time.Second || idle.Stats().Reconnects > 0 {
		t.Errorf("the move took %v, and an idle connection reconnected %d times, want about 10s and 0", took, idle.Stats().Reconnects)
	}
}
