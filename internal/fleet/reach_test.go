package fleet

import (
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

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

func stillLeads(t *testing.T, gaveUp <-chan error) {
	t.Helper()
	select {
	case err := <-gaveUp:
		t.Fatalf("Lead = %v, want it to continue", err)
	default:
	}
}

func TestDial_NamesAdvertiseAndLeavesTheLeaderAloneIfItIsNotSet(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	var log warnings
	a, _ := join(t, db, "a", "", unreachable(t))
	b, _ := join(t, db, "b", "", log.attach)
	_, gaveUp := lead(t, db, a)
	keepDialing(t, b)
	log.await(t, "--advertise")
	testenv.Eventually(t, "the problem in jetbox.daemon", func() bool { return strings.Contains(reported(t, db), "--advertise") })
	if n := testenv.Value[int](t, db, `SELECT cardinality(cut_off) FROM jetbox.broker`); n != 0 {
		t.Errorf("%d processes ask for another leader, want none", n)
	}
	stillLeads(t, gaveUp)
	dial(t, a) // the leader's own worker does not depend on the announced address

	lead(t, db, b)
	testenv.Eventually(t, "the end of the problem", func() bool { return reported(t, db) == "" })
}

func TestLead_StepsDownOnlyIfMostOthersCannotReachTheServer(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	var log warnings
	a, _ := join(t, db, "a", "", unreachable(t), log.attach)
	b, _ := join(t, db, "b", freeAddress(t))
	c, _ := join(t, db, "c", freeAddress(t))
	_, gaveUp := lead(t, db, a)
	keepDialing(t, b)
	log.await(t, "1 of 2 other processes")
	stillLeads(t, gaveUp)
	keepDialing(t, c)
	err := <-gaveUp
	for _, want := range []string{"2 of 2 other processes", a.Address(), "--advertise"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Lead = %v, want an error with %q", err, want)
		}
	}
}

func TestLead_StaysIfThePreviousLeaderWasUnreachableToo(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	var log warnings
	b, _ := join(t, db, "b", freeAddress(t), unreachable(t), log.attach)
	a, _ := join(t, db, "a", freeAddress(t), unreachable(t))
	keepDialing(t, a)
	keepDialing(t, b)
	if _, gaveUp := lead(t, db, a); <-gaveUp == nil {
		t.Fatal("Lead = nil, want the first leader to step down")
	}
	_, gaveUp := lead(t, db, b)
	log.await(t, "remains the leader")
	stillLeads(t, gaveUp)
}
