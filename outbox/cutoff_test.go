package outbox_test

import (
	"context"
	"errors"
	"net"
	"net/url"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/proxy"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/outbox"
)

func TestRelay_StepsAsideWhenAServerGoesSilent(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for _, name := range []string{"NATS of the leader", "NATS of a standby", "Postgres of an idle leader"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newLab(t)
			broker, err := url.Parse(l.nats)
			if err != nil {
				t.Fatal(err)
			}
			link, err := proxy.Listen(broker.Host)
			if err != nil {
				t.Fatal(err)
			}
			testenv.Start(t, link.Run)
			db, dial := l.db.Config().ConnConfig.Copy(), func() (*nats.Conn, error) { return nats.Connect(link.Addr()) }
			switch direct := db.DialFunc; name {
			case "NATS of a standby":
				l.relay()
				l.insert(0, 1)
				l.waitCaughtUp()
			case "Postgres of an idle leader":
				dial, db.DialFunc = l.dial, func(ctx context.Context, _, addr string) (net.Conn, error) {
					if addr != link.Addr() { // a cancellation dials the proxy itself
						link.Retarget(addr)
					}
					return direct(ctx, "tcp", link.Addr())
				}
			}
			r, err := outbox.NewRelay(db, dial, outbox.RelayConfig{Streams: []jetstream.StreamConfig{l.stream}})
			if err != nil {
				t.Fatal(err)
			}
			testenv.Start(t, r.Run)
			testenv.Eventually(t, "the relay to be ready", func() bool { return r.Ready(t.Context()) == nil })
			if name == "Postgres of an idle leader" {
				l.waitAtRest()
			}

			link.Hold(proxy.ToServer)
			link.Hold(proxy.ToClient)
			testenv.Eventually(t, "the relay to step aside", func() bool { return errors.Is(r.Ready(t.Context()), wait.ErrCutOff) })
			link.Cut()
			l.relay()
			l.insert(1, 1)
			l.waitCaughtUp()
		})
	}
}
