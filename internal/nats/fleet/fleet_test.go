package fleet

import (
	"context"
	"errors"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

// join starts a member that follows the leader until the test ends or leave is called.
func join(t *testing.T, db *pgxpool.Pool, name, advertise string, change ...func(*Member)) (m *Member, leave func()) {
	t.Helper()
	m = New(Config{DB: db.Config().ConnConfig, Owner: name, Dir: t.TempDir(), Advertise: advertise, Logger: slog.New(slog.DiscardHandler)})
	m.outOfReach, m.handOverTimeout = 0, 0
	if err := m.Start(); err != nil {
		t.Fatal(err)
	}
	for _, f := range change {
		f(m)
	}
	leave = testenv.Start(t, func(ctx context.Context) error {
		return m.Run(ctx, func(ctx context.Context) error { <-ctx.Done(); return nil })
	})
	t.Cleanup(func() {
		leave()
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	})
	testenv.Eventually(t, name+"'s session", func() bool {
		return testenv.Value[bool](t, db, `SELECT EXISTS (SELECT FROM pg_locks l JOIN pg_database d ON d.oid = l.database
			WHERE d.datname = current_database() AND l.locktype = 'advisory' AND l.objid = hashtext($1)::oid)`, m.own.lockName())
	})
	return m, leave
}

// lead acquires the lease for m, as package outbox would.
func lead(t *testing.T, db *pgxpool.Pool, m *Member) (epoch int64) {
	t.Helper()
	epoch = testenv.Value[int64](t, db, `UPDATE jetbox.relay_lease SET epoch = epoch + 1, owner = $1 RETURNING epoch`, m.cfg.Owner)
	testenv.Start(t, func(ctx context.Context) error { return m.Lead(ctx, epoch) })
	return epoch
}

func dial(t *testing.T, m *Member) *nats.Conn {
	t.Helper()
	conn, err := m.Dial("jetbox test", "")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(conn.Close)
	return conn
}

func TestDial_ReachesTheServerOfTheLeaderAndLeavesItWithTheLead(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	a, _ := join(t, db, "a", "")
	b, _ := join(t, db, "b", "")
	lead(t, db, a)
	conn := dial(t, b)
	if got := conn.ConnectedUrlRedacted(); !strings.HasSuffix(got, strings.TrimPrefix(a.Address(), "nats://")) {
		t.Errorf("connected to %s, want %s", got, a.Address())
	}
	lead(t, db, b)
	testenv.Eventually(t, "the end of the connection", conn.IsClosed)
	testenv.Eventually(t, "a connection of a to the server of b", func() bool {
		return strings.HasSuffix(dial(t, a).ConnectedUrlRedacted(), strings.TrimPrefix(b.Address(), "nats://"))
	})
}

func TestDial_KeepsTheConnectionIfTheLeaderIsReelected(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	a, _ := join(t, db, "a", "")
	b, _ := join(t, db, "b", "")
	lead(t, db, a)
	conn := dial(t, b)
	epoch := lead(t, db, a)
	testenv.Eventually(t, "the new epoch", func() bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		return b.at.Epoch == epoch
	})
	if err := conn.Flush(); err != nil {
		t.Errorf("the connection can no longer acknowledge its messages: %v", err)
	}
	lead(t, db, b)
	testenv.Eventually(t, "the end of the connection", conn.IsClosed)
}

func TestLead_DoesNotOverwriteANewerLeader(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	a, _ := join(t, db, "a", "")
	b, _ := join(t, db, "b", "")
	old := lead(t, db, a)
	dial(t, a)
	lead(t, db, b)
	testenv.Eventually(t, "b's address", func() bool { return testenv.Value[string](t, db, `SELECT owner FROM jetbox.broker`) == "b" })
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := a.Lead(ctx, old); err != nil {
		t.Fatal(err)
	}
	if got := testenv.Value[string](t, db, `SELECT owner FROM jetbox.broker`); got != "b" {
		t.Errorf("owner = %s, want b, which leads", got)
	}
}

func TestServer_RefusesWhoDoesNotKnowTheToken(t *testing.T) {
	t.Parallel()
	a, _ := join(t, testenv.Database(t), "a", "")
	if conn, err := nats.Connect(a.Address()); err == nil {
		conn.Close()
		t.Error("connected without the token, want a refusal")
	}
	conn, err := nats.Connect(a.Login().URL)
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
}

// freeAddress returns an address that nothing is listening on.
func freeAddress(t *testing.T) string {
	t.Helper()
	return "127.0.0.1:" + strconv.Itoa(testenv.FreePort(t))
}

func TestAdvertise_EncryptsAndTrustsWhatTheDatabaseSays(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	a, _ := join(t, db, "a", freeAddress(t))
	b, _ := join(t, db, "b", freeAddress(t))
	lead(t, db, a)
	conn := dial(t, b)
	state, err := conn.TLSConnectionState()
	if err != nil || !state.HandshakeComplete {
		t.Errorf("TLS = %v, %v, want an encrypted connection", state.HandshakeComplete, err)
	}
	if conn, err := nats.Connect(a.Login().URL); err == nil {
		conn.Close()
		t.Error("connected without the certificate, want a refusal")
	}
}

func TestRun_WaitsForASuccessorOnlyWhereThereIsOne(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	patient := func(m *Member) { m.handOverTimeout = time.Minute }
	a, leaveA := join(t, db, "a", "", patient)
	b, leaveB := join(t, db, "b", "", patient)
	lead(t, db, a)
	conn := dial(t, b)
	testenv.Eventually(t, "a to know that it leads", a.leads)
	ended := make(chan struct{})
	go func() { leaveA(); close(ended) }()
	select {
	case <-ended:
		t.Fatal("a has ended before b took over")
	case <-time.After(300 * time.Millisecond):
	}
	if conn.IsClosed() {
		t.Error("b has lost its connection before it took over")
	}
	lead(t, db, b)
	<-ended
	dial(t, b)
	testenv.Eventually(t, "the end of a's session", func() bool { return b.others(t.Context()) == 0 })
	began := time.Now()
	leaveB()
	if took := time.Since(began); took >= time.Minute {
		t.Errorf("the last process ended after %v, want at once: nobody can take over", took)
	}
}

func TestStandAside_HasMembersWaitForANATSOfTheirOwn(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	a, _ := join(t, db, "a", "")
	lead(t, db, a)
	conn := dial(t, a)
	epoch := testenv.Value[int64](t, db, `UPDATE jetbox.relay_lease SET epoch = epoch + 1, owner = 'elsewhere' RETURNING epoch`)
	if err := StandAside(Config{DB: db.Config().ConnConfig})(t.Context(), epoch); err != nil {
		t.Fatal(err)
	}
	testenv.Eventually(t, "the end of the connection", conn.IsClosed)
}

func TestServer_FollowsAFailoverWhileItIsConnecting(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	a, leave := join(t, db, "a", "")
	b, _ := join(t, db, "b", "")
	lead(t, db, a)
	dial(t, b)
	connect := Server(t.Context(), db)
	lead(t, db, b)
	leave()
	if err := a.Close(); err != nil {
		t.Fatal(err)
	}
	testenv.Eventually(t, "a connection to the server of b", func() bool {
		conn, err := connect("jetbox test", "")
		if err != nil {
			return false
		}
		defer conn.Close()
		return strings.HasSuffix(conn.ConnectedUrlRedacted(), strings.TrimPrefix(b.Address(), "nats://"))
	})
}

func TestDial_SaysThatItCannotReadTheLeadersAddressInsteadOfThatThereIsNone(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := testenv.Database(t)
	leader, _ := join(t, db, "a", "")
	lead(t, db, leader)
	m := New(Config{
		DB: db.Config().ConnConfig, Owner: "b", Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler),
		BeforeConnect: func(context.Context, *pgx.ConnConfig) error { return database.ErrNoSession }, // as behind a full pooler
	})
	if err := m.Start(); err != nil {
		t.Fatal(err)
	}
	err := m.Run(t.Context(), func(context.Context) error {
		_, err := m.Dial("jetbox test", "")
		return err
	})
	if err = errors.Join(err, m.Close()); !errors.Is(err, database.ErrNoSession) {
		t.Errorf("Dial = %v, want the reason why Postgres is unavailable", err)
	}
}
