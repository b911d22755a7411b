package demo_test

import (
	"context"
	"errors"
	"os"
	"testing"

	"github.com/jetboxhq/jetbox/cmd/internal/demo"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

// It runs on a server that others use, as with a DATABASE_URL.
func TestDemo_PassesWhilePartsAreKilled(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	r := run(t, demo.Config{Database: db.Config()})
	var left int
	if err := db.QueryRow(t.Context(), `SELECT count(*) FROM pg_database WHERE datname LIKE 'jetbox_demo_%'`).Scan(&left); err != nil || left > 0 {
		t.Errorf("%d databases of the demo are left, %v", left, err)
	}
	if !r.Pass() {
		t.Errorf("got %+v, want every committed order with one effect", r)
	}
	for what, n := range map[string]int64{
		"rolled back orders":           r.RolledBack,
		"messages lost with the relay": r.Unrecorded,
		"effects killed before ack":    r.Unacked,
		"messages killed uncommitted":  r.Uncommitted,
		"restarts of the broker":       r.Restarts,
	} {
		if n < 1 {
			t.Errorf("got %d %s, want some: the fault did not happen", n, what)
		}
	}
}

// A proof that cannot fail proves nothing.
func TestDemo_FailsWhenMessagesAreAckedBeforeCommit(t *testing.T) {
	t.Parallel()
	for range 3 { // a kill has to come between an ack and its commit
		r := run(t, demo.Config{Break: demo.AckBeforeCommit})
		if !r.Pass() && r.Lost+r.Doubled > 0 {
			return
		}
		t.Logf("got %+v, want some lost or doubled", r)
	}
	t.Error("no kill came between an ack and its commit")
}

func TestDemo_LeavesNothingBehindWhenBrokenOff(t *testing.T) {
	exe, temp := testenv.Jetbox(t), temporary(t)
	t.Setenv("TMPDIR", temp)
	ctx, cancel := context.WithCancelCause(t.Context())
	enough := errors.New("enough")
	_, err := demo.Run(ctx, demo.Config{Executable: exe, Progress: func(demo.Progress) { cancel(enough) }})
	if !errors.Is(err, enough) {
		t.Errorf("got %v, want %v", err, enough)
	}
	left, err := os.ReadDir(temp)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range left {
		t.Errorf("%s is left behind", f.Name())
	}
}

// temporary is a directory that Postgres' user may pass through, as /tmp is.
func temporary(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "jetbox-demo-test-")
	if err == nil {
		err = os.Chmod(dir, 0o711)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}

// run shows a short demo and returns what it counted.
func run(t *testing.T, cfg demo.Config) demo.Result {
	t.Helper()
	cfg.Executable, cfg.Orders, cfg.Say = testenv.Jetbox(t), 300, t.Logf
	r, err := demo.Run(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	return r
}
