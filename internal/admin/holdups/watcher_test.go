package holdups_test

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// When the relay switches to the next partition, a mostly idle outbox skips up to 16 million IDs.
func TestWatcher_CountsNoIDsThatWereSkipped(t *testing.T) {
	t.Parallel()
	var w holdups.Watcher
	start := time.Now()
	for i, look := range []struct {
		last int64
		want float64
	}{{100, 0}, {120, 10}, {1 << 24, 10}, {1<<24 + 6, 3}} {
		if got := w.EnqueuedPerSecond(start.Add(time.Duration(i)*2*time.Second), look.last); got != look.want {
			t.Errorf("id %d: %g a second, want %g", look.last, got, look.want)
		}
	}
}

// A poll that is in progress when Forget is called may have read the tables before the change, so its result must not be
// cached.
func TestForget_HasTheNextFactsKnowOfTheChange(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	away := func() (*nats.Conn, error) { return nil, errors.New("no broker") }
	w := &holdups.Watcher{DB: db, Dial: away, Logger: slog.New(slog.DiscardHandler)}
	testenv.Start(t, w.Run)
	tx, err := db.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := tx.Exec(t.Context(), `LOCK TABLE jetbox.former_stream`); err != nil {
		t.Fatal(err)
	}
	go func() { _, _ = w.Facts(t.Context()) }()
	testenv.Eventually(t, "a look that waits for the lock", func() bool {
		return testenv.Value[int](t, db, `SELECT count(*) FROM pg_locks WHERE NOT granted AND relation = 'jetbox.former_stream'::regclass
			AND database = (SELECT oid FROM pg_database WHERE datname = current_database())`) > 0
	})
	if err := operator.PauseRelay(t.Context(), db, "ada", time.Hour); err != nil {
		t.Fatal(err)
	}
	w.Forget()
	if err := tx.Rollback(t.Context()); err != nil {
		t.Fatal(err)
	}
	var f holdups.Facts
	// Wait for the first facts, however long the poll takes, because they are what the test checks.
	testenv.Eventually(t, "the first facts", func() bool {
		f, err = w.Facts(t.Context())
		return !errors.Is(err, holdups.ErrStarting)
	})
	if err != nil || f.Outbox.PausedUntil == nil {
		t.Errorf("Facts = paused until %v, %v, want the pause", f.Outbox.PausedUntil, err)
	}
}
