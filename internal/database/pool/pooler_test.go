package pool_test

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/database/pool"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/wait"
)

func TestPool_UsesOnlyItsExistingConnectionsWhileAPoolerIsFull(t *testing.T) {
	t.Parallel()
	cfg, err := pgxpool.ParseConfig(testenv.StartPgBouncer(t, testenv.Database(t).Config().ConnConfig, "session", 1).URL)
	if err != nil {
		t.Fatal(err)
	}
	cfg.ConnConfig.ConnectTimeout = 5 * time.Second
	var dials atomic.Int32
	cfg.ConnConfig.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		dials.Add(1)
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	db, err := pool.New(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	only, err := db.Acquire(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer only.Release()
	if err := db.Ping(t.Context()); !errors.Is(err, database.ErrNoSession) {
		t.Errorf("a second connection returned %v, want ErrNoSession", err)
	}

	before := dials.Load()
	var pings sync.WaitGroup
	for range 3 {
		pings.Go(func() { _ = db.Ping(t.Context()) }) // the error was checked above
	}
	pings.Wait()
	if n := dials.Load() - before; n > 1 { // the driver may still have been cancelling the second connection's query
		t.Errorf("the pool opened %d more connections to the full pooler", n)
	}

	acquired := make(chan error)
	go func() {
		conn, err := pool.Acquire(t.Context(), db)
		if err == nil {
			conn.Release()
		}
		acquired <- err
	}()
	if err := wait.Until(t.Context(), time.Minute, func() (bool, error) { return db.Stat().ConstructingConns() > 0, nil }); err != nil {
		t.Fatal(err)
	}
	only.Release()
	if err := <-acquired; err != nil {
		t.Errorf("Acquire returned %v, want the connection that has become free", err)
	}
}

func TestPool_ReplacesAConnectionAfterAShortIdleTimeout(t *testing.T) {
	t.Parallel()
	other := testenv.Database(t)
	cfg := other.Config()
	cfg.AfterConnect = nil // this hook would turn the timeout off
	cfg.ConnConfig.RuntimeParams["idle_session_timeout"] = "800ms"
	db, err := pool.New(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	pid := testenv.Value[int](t, db, `SELECT pg_backend_pid()`)
	testenv.Eventually(t, "the timeout", func() bool {
		return testenv.Value[int](t, other, `SELECT count(*) FROM pg_stat_activity WHERE pid = $1`, pid) == 0
	})
	if err := db.Ping(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestPool_FromNew2WaitsBeforeItConnectsToAFullPoolerAgain(t *testing.T) {
	t.Parallel()
	bouncer := testenv.StartPgBouncer(t, testenv.Database(t).Config().ConnConfig, "session", 1)
	var logins atomic.Int32
	options := pgxpool.Options{ConnectTimeout: new(5 * time.Second)}
	options.Connection.PasswordProvider = func(context.Context, pgconn.ConnectionInfo) (string, error) {
		logins.Add(1)
		return "", nil
	}
	application, err := pgxpool.New2(t.Context(), bouncer.URL, options)
	if err != nil {
		t.Fatal(err)
	}
	defer application.Close()
	db, err := pool.New(t.Context(), pool.ConfigOf(application))
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	only, err := db.Acquire(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer only.Release()
	if err := db.Ping(t.Context()); !errors.Is(err, database.ErrNoSession) {
		t.Errorf("a second connection returned %v, want ErrNoSession", err)
	}
	if err := db.Ping(t.Context()); err == nil || logins.Load() != 2 {
		t.Errorf("a third connection returned %v after %d logins, want an error after the first two", err, logins.Load())
	}
}
