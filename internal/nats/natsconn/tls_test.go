package natsconn_test

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/nats/natsconn"
)

// serve starts a server that shows cert and asks clients for one of a's.
func serve(t *testing.T, a *testenv.Authority, cert string) (url string) {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(cert, cert+".key")
	if err != nil {
		t.Fatal(err)
	}
	pool := x509.NewCertPool()
	if text, err := os.ReadFile(a.File); err != nil || !pool.AppendCertsFromPEM(text) {
		t.Fatal(err)
	}
	return testenv.OwnNATS(t, func(o *server.Options) {
		o.TLSConfig = &tls.Config{Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: pool}
		o.TLSTimeout = 5
	}).URL()
}

func TestDial_ChecksCertificatesBothWays(t *testing.T) {
	t.Parallel()
	ours, theirs := testenv.NewAuthority(t), testenv.NewAuthority(t)
	later := time.Now().Add(time.Hour)
	client := ours.Leaf("127.0.0.1", later)
	good := natsconn.Config{URL: serve(t, ours, ours.Leaf("127.0.0.1", later)), CA: ours.File, Cert: client, Key: client + ".key"}
	nc, err := good.Dial("test", "")
	if err != nil {
		t.Fatal(err)
	}
	nc.Close()
	for name, tt := range map[string]struct {
		change func(*natsconn.Config)
		want   string // empty where the server hangs up, before or after it says why
	}{
		"another authority":     {func(c *natsconn.Config) { c.CA = theirs.File }, "certificate signed by unknown authority"},
		"no client certificate": {func(c *natsconn.Config) { c.Cert, c.Key = "", "" }, ""},
		"an expired one":        {func(c *natsconn.Config) { c.URL = serve(t, ours, ours.Leaf("127.0.0.1", time.Now().Add(-time.Minute))) }, "expired"},
		"another host's":        {func(c *natsconn.Config) { c.URL = serve(t, ours, ours.Leaf("127.0.0.2", later)) }, "127.0.0.2, not 127.0.0.1"},
	} {
		t.Run(name, func(t *testing.T) {
			c := good
			tt.change(&c)
			nc, err := c.Dial("test", "")
			if err == nil {
				nc.Close()
			}
			if err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("Dial = %v, want %q", err, tt.want)
			}
		})
	}
}

// tls { handshake_first: true }
func TestDial_FindsOutThatAServerWaitsForTheHandshake(t *testing.T) {
	t.Parallel()
	ours := testenv.NewAuthority(t)
	cert := ours.Leaf("127.0.0.1", time.Now().Add(time.Hour))
	pair, err := tls.LoadX509KeyPair(cert, cert+".key")
	if err != nil {
		t.Fatal(err)
	}
	s, err := server.NewServer(&server.Options{
		Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true, NoLog: true,
		TLSConfig: &tls.Config{Certificates: []tls.Certificate{pair}}, TLSTimeout: 10, TLSHandshakeFirst: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	s.Start()
	t.Cleanup(s.Shutdown)
	if !s.ReadyForConnections(10 * time.Second) {
		t.Fatal("the server does not start")
	}
	c := natsconn.Config{URL: "tls://" + s.Addr().String(), CA: ours.File}
	for _, within := range []time.Duration{time.Minute, 4 * time.Second} { // the second time it is known
		began := time.Now()
		nc, err := c.Dial("test", "")
		if err != nil {
			t.Fatal(err)
		}
		nc.Close()
		if took := time.Since(began); took > within {
			t.Errorf("Dial took %s, want less than %s", took, within)
		}
	}
}

func TestDial_DoesNotBlameTLSForAServerThatHangs(t *testing.T) {
	t.Parallel()
	hung, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer hung.Close()
	_, err = natsconn.Config{URL: "nats://" + hung.Addr().String()}.Dial("test", "", nats.Timeout(500*time.Millisecond))
	if err == nil || !strings.Contains(err.Error(), "does not respond") || strings.Contains(err.Error(), "tls") {
		t.Errorf("Dial = %v, want an error that says that the server does not respond", err)
	}
}

// silentOnce dials a server that never responds on the first attempt, and the requested address afterwards.
type silentOnce struct {
	net.Dialer
	silent string
}

func (d *silentOnce) Dial(network, address string) (net.Conn, error) {
	address, d.silent = cmp.Or(d.silent, address), ""
	return d.DialContext(context.Background(), network, address)
}

func TestDial_ConnectsToAServerThatRecoversFromAStall(t *testing.T) {
	t.Parallel()
	hung, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer hung.Close()
	conn, err := natsconn.Config{URL: testenv.NATSURL(t)}.Dial("test", "", nats.SetCustomDialer(&silentOnce{silent: hung.Addr().String()}))
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
}
