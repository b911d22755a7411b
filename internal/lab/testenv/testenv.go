// Package testenv gives every test its own real database and stream, so that tests can run in parallel.
//
// A test binary starts its servers on first use. It uses TEST_DATABASE_URL and TEST_NATS_URL if they are set, then
// tries containers unless TEST_CONTAINERS is false, and finally an installed Postgres and an embedded NATS server. fsync is
// off. If no Postgres is available, tests fail with installation instructions. TEST_POSTGRES_SEED names an initially
// empty directory in which the test binaries of one run share the initial data of an installed Postgres.
//
// A package that uses it needs one line: func TestMain(m *testing.M) { testenv.Main(m) }.
package testenv

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/testcontainers/testcontainers-go/log"
	"go.uber.org/goleak"
	"golang.org/x/sync/errgroup"
)

// Main runs a package's tests, stops their servers, and fails if a goroutine has leaked.
func Main(m *testing.M) {
	log.SetDefault(log.NewNoopLogger()) // silences testcontainers
	code := m.Run()
	for _, cleanup := range slices.Backward(cleanups.list) {
		if err := cleanup(); err != nil {
			fmt.Fprintln(os.Stderr, "testenv:", err)
			code = max(code, 1)
		}
	}
	if code == 0 {
		err := goleak.Find(
			// nats.go 1.55 leaks this goroutine if a publisher is closed just as it starts.
			goleak.IgnoreAnyFunction("github.com/nats-io/nats.go/jetstream.(*jetStream).resetPendingAcksOnReconnect"),
			// nats-server 2.15 occasionally leaves a file store open after it has shut down. A server that is still running has other goroutines.
			goleak.IgnoreTopFunction("github.com/nats-io/nats-server/v2/server.(*fileStore).flushStreamStateLoop"),
			goleak.IgnoreTopFunction("github.com/nats-io/nats-server/v2/server/ats.Register.func1"),
		)
		if err != nil {
			fmt.Fprintln(os.Stderr, "testenv: leaked goroutines:", err)
			code = 1
		}
	}
	os.Exit(code)
}

// Slow marks a test that takes more than about a second. It is skipped with -short, which make test passes.
func Slow(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("slow: make test-slow runs it")
	}
}

// Reduced reports whether TEST_REDUCED is true. Some expensive tests then run fewer variants, with the same assertions.
func Reduced() bool { return os.Getenv("TEST_REDUCED") == "true" }

// Backlog returns how many messages to enqueue so that a test can interrupt the relay before the backlog is drained. It returns n,
// or 40% of n under the race detector, which makes the relay and NATS several times slower.
func Backlog(n int) int {
	if info, ok := debug.ReadBuildInfo(); ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		return n * 2 / 5
	}
	return n
}

// Eventually fails the test unless cond becomes true within a minute.
func Eventually(t testing.TB, what string, cond func() bool) {
	t.Helper()
	Within(t, time.Minute, what, cond)
}

// Within fails the test unless cond becomes true within the timeout. It polls less often during a long wait, because most
// conditions are queries, which take CPU time from the other tests.
func Within(t testing.TB, timeout time.Duration, what string, cond func() bool) {
	t.Helper()
	for start := time.Now(); time.Since(start) < timeout; {
		if cond() {
			return
		}
		time.Sleep(min(10*time.Millisecond+time.Since(start)/25, 50*time.Millisecond))
	}
	t.Fatalf("timed out waiting for %s", what)
}

// require fails the test immediately if a step returned an error.
func require(t testing.TB, step string, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("testenv: %s: %v", step, err)
	}
}

// atEnd calls stop when the test ends, and fails the test if it returns an error.
func atEnd(t testing.TB, stop func() error) {
	t.Cleanup(func() {
		if err := stop(); err != nil {
			t.Errorf("testenv: %v", err)
		}
	})
}

func unique() string { return strings.ToLower(rand.Text()[:12]) }

// Start runs services until stop is called or the test ends. An error from any service fails the test.
func Start(t testing.TB, services ...func(context.Context) error) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	var g errgroup.Group
	for _, run := range services {
		g.Go(func() error { return run(ctx) })
	}
	stop = sync.OnceFunc(func() {
		cancel()
		if err := g.Wait(); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(stop)
	return stop
}

// Exec runs a statement that returns nothing.
func Exec(t testing.TB, db *pgxpool.Pool, sql string, args ...any) {
	t.Helper()
	_, err := db.Exec(t.Context(), sql, args...)
	require(t, "exec", err)
}

// Value runs a query and returns its single value.
func Value[T any](t testing.TB, db *pgxpool.Pool, sql string, args ...any) (v T) {
	t.Helper()
	require(t, "query", db.QueryRow(t.Context(), sql, args...).Scan(&v))
	return v
}
