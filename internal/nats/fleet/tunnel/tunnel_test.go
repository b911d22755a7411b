package tunnel

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/wait"
)

func TestMain(m *testing.M) { testenv.Main(m) }

func session(t *testing.T, db *pgx.ConnConfig) *pgx.Conn {
	t.Helper()
	conn, err := database.OpenSession(t.Context(), db, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

func run(t *testing.T, conn *pgx.Conn, sql string, args ...any) {
	t.Helper()
	if _, err := conn.Exec(t.Context(), sql, args...); err != nil {
		t.Fatal(err)
	}
}

// pair is two running endpoints.
type pair struct {
	client, server *Endpoint
	accepted       chan net.Conn
}

func newPair(t *testing.T, db *pgx.ConnConfig, usage float64) pair {
	t.Helper()
	p := pair{client: New("client", nil), accepted: make(chan net.Conn, 16)}
	p.server = New("server", func() (net.Conn, error) {
		near, far := net.Pipe()
		p.accepted <- far
		return near, nil
	})
	for _, e := range []*Endpoint{p.client, p.server} {
		e.maxUsage = usage
		conn := session(t, db)
		if err := e.Listen(t.Context(), conn); err != nil {
			t.Fatal(err)
		}
		testenv.Start(t, func(ctx context.Context) error {
			return errors.Join(wait.UnlessDone(ctx, e.Carry(ctx, conn, time.Hour)), e.Close(ctx, nil))
		})
	}
	return p
}

func (p pair) connect(t *testing.T) (client, server net.Conn) {
	t.Helper()
	client, err := p.client.Dial(t.Context(), "server")
	if err != nil {
		t.Fatal(err)
	}
	return client, <-p.accepted
}

// inspect calls f for each link of e.
func inspect(e *Endpoint, f func(*link)) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, l := range e.links {
		f(l)
	}
}

func write(conn net.Conn, data []byte) {
	_, _ = conn.Write(data) // the reader notices a failure
	conn.Close()
}

func expect(t *testing.T, conn net.Conn, want []byte) {
	t.Helper()
	if got, err := io.ReadAll(conn); err != nil || !bytes.Equal(got, want) {
		t.Errorf("read %d bytes, %v, want the %d that were written", len(got), err, len(want))
	}
}

func TestLink_BuffersOneWindowForASlowPeerAndDelaysNoOtherLink(t *testing.T) {
	t.Parallel()
	p := newPair(t, testenv.EmptyDatabase(t), maxUsage)
	data := make([]byte, 4*window)
	rand.Read(data)
	slow, toSlow := p.connect(t)
	go write(toSlow, data)
	quick, fromQuick := p.connect(t)
	repetitive := make([]byte, 4*window) // Postgres merges identical notifications
	go write(quick, repetitive)
	expect(t, fromQuick, repetitive)
	inspect(p.server, func(l *link) {
		if n := l.sent + int64(len(l.out)); n > window {
			t.Errorf("%d bytes are buffered for a peer that has read nothing, want at most %d", n, window)
		}
	})
	expect(t, slow, data)
}

func TestLink_EndsAtAFrameThatBreaksTheProtocol(t *testing.T) {
	t.Parallel()
	for name, f := range map[string]frame{
		"a gap":                  {offset: 1, data: []byte("x")},
		"a wrong ack":            {ack: 1},
		"data beyond the window": {data: make([]byte, window+1)},
	} {
		near, far := net.Pipe()
		e := New("server", func() (net.Conn, error) { return near, nil })
		e.dispatch(frame{kind: kindOpen})
		e.dispatch(f)
		expect(t, far, nil)
		if err := context.Cause(e.links[""].open); !errors.Is(err, errBadFrame) {
			t.Errorf("%s ends the link with %v", name, err)
		}
	}
}

func TestEndpoint_AcceptsALimitedNumberOfLinks(t *testing.T) {
	t.Parallel()
	e := New("server", func() (net.Conn, error) { return nil, errRefused })
	for i := range maxLinks + 1 {
		e.dispatch(frame{kind: kindOpen, link: fmt.Sprint(i)})
	}
	if len(e.links) != maxLinks {
		t.Errorf("%d links, want %d", len(e.links), maxLinks)
	}
}

func TestFrame_FitsIntoANotificationAndIsRejectedIfMalformed(t *testing.T) {
	t.Parallel()
	from := channelOf("client")
	largest := frame{from, strings.Repeat("x", 64), kindClose, math.MaxInt64, math.MaxInt64, make([]byte, frameBytes)}.String()
	if f, ok := parseFrame(largest); !ok || f.String() != largest || len(largest) >= 8000 {
		t.Errorf("the largest frame has %d bytes, valid: %t", len(largest), ok)
	}
	for _, text := range []string{"", "orders a open 0 0 ", from + " a open x 0 ", from + " a data 0 0 !", from + " " + strings.Repeat("x", 65) + " open 0 0 "} {
		if _, ok := parseFrame(text); ok {
			t.Errorf("%q is accepted", text)
		}
	}
}

func TestEndpoint_StopsFillingABlockedQueueAndNamesTheListener(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db, err := pgx.ParseConfig(testenv.OwnPostgres(t, t.TempDir()).URL()) // all databases of a server share the queue
	if err != nil {
		t.Fatal(err)
	}
	const megabyte = 1.0 / 8192
	p, stuck := newPair(t, db, megabyte), session(t, db)
	run(t, stuck, `LISTEN orders`)
	run(t, stuck, `BEGIN`)
	client, server := p.connect(t)
	go func() { _, _ = io.Copy(io.Discard, server) }()
	if _, err := client.Write(make([]byte, 16<<20)); err == nil {
		t.Fatal("all data was sent into a blocked queue")
	}
	if _, err := p.client.Dial(t.Context(), "server"); err == nil || !strings.Contains(err.Error(), fmt.Sprintf("are: pid %d ", stuck.PgConn().PID())) {
		t.Errorf("Dial = %v, want an error that names the listener first", err)
	}
	if usage, err := database.Value[float64](t.Context(), stuck, "usage", `SELECT pg_notification_queue_usage()`); err != nil || usage > 2*megabyte {
		t.Errorf("the queue holds %.1f MB, %v, want about 1", usage/megabyte, err)
	}

	run(t, stuck, `COMMIT`)
	testenv.Eventually(t, "a new connection", func() bool {
		_, err := p.client.Dial(t.Context(), "server")
		return err == nil && p.client.Trouble() == nil
	})
}
