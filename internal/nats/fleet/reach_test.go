package fleet

import (
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// unreachable makes a member announce an address that closes every connection.
func unreachable(t *testing.T) func(*Member) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var accepting sync.WaitGroup
	accepting.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			conn.Close()
		}
	})
	t.Cleanup(func() { l.Close(); accepting.Wait() })
	return func(m *Member) { m.own.URL = "nats://" + l.Addr().String() }
}

// keepDialing dials as a worker does, until the test ends.
func keepDialing(t *testing.T, m *Member) {
	var dialing sync.WaitGroup
	dialing.Go(func() {
		for t.Context().Err() == nil {
			if conn, err := m.Dial("jetbox test", ""); err == nil {
				testenv.Eventually(t, "the end of the connection", func() bool { return conn.IsClosed() || t.Context().Err() != nil })
				conn.Close()
			}
		}
	})
	t.Cleanup(func() {
		m.settle()
		dialing.Wait()
	})
}

// warnings collects a member's log.
type warnings struct {
	mu   sync.Mutex
	text strings.Builder
}

func (w *warnings) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.text.Write(p)
}

func (w *warnings) attach(m *Member) {
	m.cfg.Logger = slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

func (w *warnings) await(t *testing.T, text string) {
	t.Helper()
	testenv.Eventually(t, "a warning with "+text, func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		return strings.Contains(w.text.String(), text)
	})
}

func reported(t *testing.T, db *pgxpool.Pool) string {
	t.Helper()
	return testenv.Value[string](t, db, `SELECT coalesce(string_agg(details ->> 'trouble', '; '), '') FROM jetbox.daemon WHERE kind = $1`, DaemonKind)
}

func awaitRoutes(t *testing.T, db *pgxpool.Pool, want ...Process) {
	t.Helper()
	testenv.Eventually(t, fmt.Sprint("the routes ", want), func() bool {
		got, err := Processes(t.Context(), db)
		if err != nil {
			t.Fatal(err)
		}
		return slices.Equal(got, want)
	})
}

func TestDial_GoesThroughPostgresUntilTheDirectRouteWorks(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	closed := freeAddress(t)
	a, _ := join(t, db, "a", "", func(m *Member) { m.own.URL = "nats://" + closed })
	b, leave := join(t, db, "b", "", func(m *Member) { m.retryDirect = 100 * time.Millisecond })
	lead(t, db, a)
	dial(t, a)
	tunneled := dial(t, b)
	awaitRoutes(t, db, Process{"a", Local}, Process{"b", Postgres})
	if problem := reported(t, db); problem != "" {
		t.Errorf("a working tunnel is reported as a problem: %s", problem)
	}

	forward(t, closed, strings.TrimPrefix(a.loopback().URL, "nats://"))
	testenv.Eventually(t, "the end of the tunneled connection", tunneled.IsClosed)
	dial(t, b)
	awaitRoutes(t, db, Process{"a", Local}, Process{"b", Direct})
	leave()
	awaitRoutes(t, db, Process{"a", Local})
}

// forward passes the connections for one address on to another.
func forward(t *testing.T, from, to string) {
	t.Helper()
	l, err := net.Listen("tcp", from)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	pass := func(dst, src net.Conn) {
		_, _ = io.Copy(dst, src)
		dst.Close()
	}
	go func() {
		for client, err := l.Accept(); err == nil; client, err = l.Accept() {
			if server, err := net.Dial("tcp", to); err == nil {
				go pass(client, server)
				go pass(server, client)
			}
		}
	}()
}

func TestTunnel_LetsNoDatabaseUserReadOrForgeMessages(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	a, _ := join(t, db, "a", "", unreachable(t))
	b, _ := join(t, db, "b", "")
	lead(t, db, a)
	listener, err := a.cfg.connect(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close(t.Context())
	if err := errors.Join(a.tunnel.Listen(t.Context(), listener), b.tunnel.Listen(t.Context(), listener)); err != nil {
		t.Fatal(err)
	}
	conn := dial(t, b)
	sub, err := conn.SubscribeSync("jobs")
	if err := errors.Join(err, conn.Publish("jobs", []byte("confidential")), conn.Flush()); err != nil {
		t.Fatal(err)
	}
	if m, err := sub.NextMsg(time.Minute); err != nil || string(m.Data) != "confidential" {
		t.Fatalf("NextMsg = %v, %v", m, err)
	}

	if _, err := listener.Exec(t.Context(), `LISTEN done; NOTIFY done`); err != nil {
		t.Fatal(err)
	}
	seen, last := map[string][]byte{}, map[string][]string{} // by channel
	for {
		n, err := listener.WaitForNotification(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if n.Channel == "done" {
			break
		}
		last[n.Channel] = strings.Split(n.Payload, " ")
		if seen[n.Channel], err = base64.StdEncoding.AppendDecode(seen[n.Channel], []byte(last[n.Channel][5])); err != nil {
			t.Fatal(err)
		}
	}
	if len(seen) != 2 {
		t.Fatalf("the listener saw %d directions, want both", len(seen))
	}
	for channel, data := range seen {
		if text := string(data); strings.Contains(text, "confidential") || strings.Contains(text, a.own.Token) {
			t.Error("a listener can read the message or the token")
		} else if f := last[channel]; strings.HasPrefix(text, "INFO") { // continue the server's data with a well-formed frame
			f[3], f[5] = fmt.Sprint(len(data)), base64.StdEncoding.EncodeToString([]byte("MSG jobs 1 6\r\nforged\r\n"))
			testenv.Exec(t, db, `SELECT pg_notify($1, $2)`, channel, strings.Join(f, " "))
		}
	}
	if m, err := sub.NextMsg(time.Minute); !errors.Is(err, nats.ErrConnectionClosed) {
		t.Errorf("NextMsg = %v, %v after a forged frame, want a closed connection", m, err)
	}

	stranger := dialer(func(string) (net.Conn, error) { return dialOnNewSession(t.Context(), db, a.own.Certificate) })
	if _, err := nats.Connect(a.Address(), stranger.options([]nats.Option{nats.Timeout(time.Minute)})...); !errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("Connect = %v without the token, want a refusal", err)
	}
}

func TestServer_ConnectsACommandThroughPostgresAndLeavesNothingOpen(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	a, _ := join(t, db, "a", freeAddress(t), func(m *Member) { m.own.URL = "tls://" + freeAddress(t) })
	lead(t, db, a)
	testenv.Eventually(t, "the leader's address", a.leads)
	conn, err := Server(t.Context(), db)("jetbox test", "_INBOX_operator")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Request("$JS.API.INFO", nil, time.Minute); err != nil {
		t.Error(err)
	}
	conn.Close()
	testenv.Eventually(t, "the end of the command's connections", func() bool {
		return a.server.Clients() == 0 && testenv.Value[int](t, db,
			`SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'jetbox member query'`) == 0
	})
}

func TestDial_ReportsAnUnreachableLeaderWithoutACertificate(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	var log warnings
	a, _ := join(t, db, "a", "", unreachable(t), func(m *Member) { m.own.Certificate = "" })
	b, _ := join(t, db, "b", "", log.attach)
	lead(t, db, a)
	keepDialing(t, b)
	log.await(t, "--advertise")
	testenv.Eventually(t, "the problem in jetbox.daemon", func() bool { return strings.Contains(reported(t, db), "--advertise") })
	dial(t, a) // the leader's own worker does not depend on the announced address

	lead(t, db, b)
	testenv.Eventually(t, "the end of the problem", func() bool { return reported(t, db) == "" })
}
