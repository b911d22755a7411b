package lease

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox/internal/relaytest"
)

func TestMain(m *testing.M) { testenv.Main(m) }

func TestLease_GoesToAnotherOnlyWhenItEnds(t *testing.T) {
	t.Parallel()
	a, b := relaytest.ConnectTwo(t)
	first, second := &Lease{Conn: a, Owner: "first", TTL: time.Second}, &Lease{Conn: b, Owner: "second", TTL: time.Minute}
	if err := first.Acquire(t.Context(), func(Obstacle) {}); err != nil {
		t.Fatal(err)
	}
	if o, err := second.take(t.Context()); o == nil || err != nil {
		t.Fatalf("take while another holds it = %v, %v", o, err)
	}
	start := time.Now()
	if err := second.Acquire(t.Context(), func(Obstacle) {}); err != nil {
		t.Fatal(err)
	}
	if waited := time.Since(start); waited < 500*time.Millisecond || waited > 3*time.Second {
		t.Errorf("took over after %v, want about the 1s the lease lasts", waited)
	}
	if first.Valid() {
		t.Error("the first relay still thinks that it may publish")
	}
	if _, _, err := first.Renew(t.Context(), 0); !errors.Is(err, ErrFenced) {
		t.Errorf("renew by the relay that lost the lease = %v, want errFenced", err)
	}
}

func TestLease_EndsThoughTheClockWasSetBack(t *testing.T) {
	t.Parallel()
	conn, _ := relaytest.ConnectTwo(t)
	const ahead = `UPDATE jetbox.relay_lease SET owner = 'gone',
		renewed_at = clock_timestamp() + interval '10 minutes', expires_at = clock_timestamp() + interval '10 minutes 4 seconds'`
	if _, err := conn.Exec(t.Context(), ahead); err != nil {
		t.Fatal(err)
	}
	if o, err := (&Lease{Conn: conn, Owner: "next", TTL: 4 * time.Second}).take(t.Context()); o != nil || err != nil {
		t.Errorf("take a lease of a clock that was ahead = %v, %v, want it at once", o, err)
	}
}

// VACUUM FULL or an application's transaction can hold a lock on jetbox.scheduled.
func TestLease_IsRenewedWhileTheScheduledMessagesAreLocked(t *testing.T) {
	t.Parallel()
	a, b := relaytest.ConnectTwo(t)
	l := &Lease{Conn: a, Owner: "first", TTL: time.Minute}
	if err := l.Acquire(t.Context(), func(Obstacle) {}); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Exec(t.Context(), `INSERT INTO jetbox.scheduled (subject, payload, run_at) VALUES ('jobs.a', '1', now())`); err != nil {
		t.Fatal(err)
	}
	if due, _, err := l.Renew(t.Context(), 0); err != nil || due > 0 {
		t.Errorf("renew = %v, %v, want a message that is due", due, err)
	}
	if _, err := b.Exec(t.Context(), `BEGIN; LOCK TABLE jetbox.scheduled`); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if due, _, err := l.Renew(ctx, 0); err != nil || due <= 0 {
		t.Errorf("renew behind a lock = %v, %v, want it done, and nothing due", due, err)
	}
}

func TestLease_PassesAtOnceWhenItIsGivenBack(t *testing.T) {
	t.Parallel()
	a, b := relaytest.ConnectTwo(t)
	first, second := &Lease{Conn: a, Owner: "first", TTL: time.Hour}, &Lease{Conn: b, Owner: "second", TTL: time.Hour}
	if err := first.Acquire(t.Context(), func(Obstacle) {}); err != nil {
		t.Fatal(err)
	}
	waiting, done := make(chan struct{}), make(chan error, 1)
	go func() { done <- second.Acquire(t.Context(), func(Obstacle) { close(waiting) }) }()
	<-waiting
	if err := first.Release(false); err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-done:
		if err != nil {
			t.Fatal(err)
		}
	case <-time.After(2 * time.Second):
		t.Fatal("the standby was not told")
	}
	if second.Epoch != first.Epoch+1 {
		t.Errorf("epoch %d after %d, want one more", second.Epoch, first.Epoch)
	}
}

func TestLease_OfARelayAtRestIsKeptWhileItsDoorbellLives(t *testing.T) {
	t.Parallel()
	a, b := relaytest.ConnectTwo(t)
	bell, err := pgx.ConnectConfig(t.Context(), a.Config())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := bell.Exec(t.Context(), `SELECT pg_try_advisory_lock(116983976849272)`); err != nil {
		t.Fatal(err)
	}
	first, second := &Lease{Conn: a, Owner: "first", TTL: time.Second}, &Lease{Conn: b, Owner: "second", TTL: time.Second}
	if err := first.Acquire(t.Context(), func(Obstacle) {}); err != nil {
		t.Fatal(err)
	}
	if _, _, err := first.Renew(t.Context(), time.Hour); err != nil {
		t.Fatal(err)
	}
	time.Sleep(1100 * time.Millisecond)
	if o, err := second.take(t.Context()); o == nil || err != nil || first.Valid() {
		t.Fatalf("take from a relay at rest = %v, %v, want it refused, though the lease has run out", o, err)
	}
	dies := func(Obstacle) { bell.Close(t.Context()) }
	if err := second.Acquire(t.Context(), dies); err != nil {
		t.Fatal(err)
	}
	if err := first.Wake(t.Context()); !errors.Is(err, ErrFenced) {
		t.Errorf("wake after another has taken the lease = %v, want errFenced", err)
	}
}

// A frozen relay keeps the doorbell lock, so a standby's wait for that lock must time out.
func TestLease_OfAFrozenRelayAtRestIsTakenWhenTheRestEnds(t *testing.T) {
	t.Parallel()
	a, b := relaytest.ConnectTwo(t)
	if _, err := a.Exec(t.Context(), `SELECT pg_advisory_lock(116983976849272)`); err != nil {
		t.Fatal(err)
	}
	if _, err := a.Exec(t.Context(), `UPDATE jetbox.relay_lease SET owner = 'frozen', expires_at = now(), rests_until = now() + interval '2 seconds'`); err != nil {
		t.Fatal(err)
	}
	waits := 0
	err := (&Lease{Conn: b, Owner: "next", TTL: 30 * time.Second}).Acquire(t.Context(), func(Obstacle) { waits++ })
	if err != nil || waits > 2 {
		t.Errorf("acquire = %v after %d waits, want the lease after one", err, waits)
	}
}

// The message that wakes the relay arrives just as the lease expires.
func TestLease_OfARelayAtRestIsRenewedThoughItRunsOutMeanwhile(t *testing.T) {
	t.Parallel()
	a, b := relaytest.ConnectTwo(t)
	l := &Lease{Conn: a, Owner: "only", TTL: time.Second}
	if err := l.Acquire(t.Context(), func(Obstacle) {}); err != nil {
		t.Fatal(err)
	}
	if _, _, err := l.Renew(t.Context(), time.Hour); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Exec(t.Context(), `BEGIN; SELECT FROM jetbox.relay_lease FOR UPDATE`); err != nil {
		t.Fatal(err)
	}
	committed := make(chan error, 1)
	time.AfterFunc(time.Until(*l.until.Load())+100*time.Millisecond, func() {
		_, err := b.Exec(context.Background(), `COMMIT`)
		committed <- err
	})
	time.Sleep(600 * time.Millisecond)
	if err := l.Wake(t.Context()); err != nil || !l.Valid() {
		t.Errorf("wake = %v, want the lease renewed", err)
	}
	if err := <-committed; err != nil {
		t.Error(err)
	}
}

func TestLease_IsReleasedIfTheRelayStopsDuringAQuery(t *testing.T) {
	t.Parallel()
	for _, during := range []string{"election", "renewal"} {
		t.Run(during, func(t *testing.T) {
			t.Parallel()
			a, b := relaytest.ConnectTwo(t)
			first, next := &Lease{Conn: a, Owner: "first", TTL: time.Hour}, &Lease{Conn: b, Owner: "next", TTL: time.Hour}
			query := func(ctx context.Context) error { return first.Acquire(ctx, func(Obstacle) {}) }
			if during == "renewal" {
				if err := query(t.Context()); err != nil {
					t.Fatal(err)
				}
				query = func(ctx context.Context) error {
					_, _, err := first.Renew(ctx, 0)
					return err
				}
			}
			if err := errors.Join(cancelWhileBlocked(t, b, query), first.Release(false)); err != nil {
				t.Fatal(err)
			}
			if o, err := next.take(t.Context()); o != nil || err != nil || next.Unplanned {
				t.Errorf("take = %v, %v, with Unplanned = %t, want an immediate, planned takeover", o, err, next.Unplanned)
			}
		})
	}
}

// cancelWhileBlocked locks the lease's row on conn, and cancels the context of query while query is waiting for that lock.
func cancelWhileBlocked(t *testing.T, conn *pgx.Conn, query func(context.Context) error) error {
	t.Helper()
	if _, err := conn.Exec(t.Context(), `BEGIN; SELECT FROM jetbox.relay_lease FOR UPDATE`); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- query(ctx) }()
	testenv.Eventually(t, "the query to block", func() (blocked bool) {
		const sql = `SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid)))`
		return conn.QueryRow(ctx, sql).Scan(&blocked) == nil && blocked
	})
	cancel()
	_, err := conn.Exec(t.Context(), `SELECT pg_sleep(0.05); ROLLBACK`)
	return errors.Join(err, <-done)
}
