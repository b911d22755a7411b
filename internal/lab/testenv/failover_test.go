package testenv

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

// This checks that HoldStandby really makes a failover lose commits. Otherwise the tests that rely on it would prove
// nothing.

func TestMovingPostgres_LosesWithAnAsynchronousStandbyWhatWasHeldBack(t *testing.T) {
	t.Parallel()
	p, db := MovingPostgres(t)
	must(t, p.AddStandby(t.Context(), false))
	note(t, db, "kept")
	must(t, p.CatchUp(t.Context()))
	p.HoldStandby()
	note(t, db, "lost")
	must(t, p.Kill(syscall.SIGQUIT))
	must(t, p.Promote(t.Context()))
	has(t, db, "kept")
	note(t, db, "new")
	must(t, p.AddStandby(t.Context(), false)) // a standby of the new primary
	must(t, p.CatchUp(t.Context()))
	must(t, p.Promote(t.Context())) // this time the old primary keeps running, without clients
	has(t, db, "kept", "new")
}

func TestMovingPostgres_HasACommitWaitForASynchronousStandby(t *testing.T) {
	t.Parallel()
	p, db := MovingPostgres(t)
	must(t, p.AddStandby(t.Context(), true))
	note(t, db, "kept")
	p.HoldStandby()
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if _, err := db.Exec(ctx, noteSQL, "interrupted"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a commit that the standby lacks ended with %v", err)
	}
	must(t, p.Kill(syscall.SIGKILL))
	must(t, p.Restart(t.Context()))
	has(t, db, "interrupted", "kept")
	must(t, p.Kill(syscall.SIGQUIT))
	must(t, p.Promote(t.Context()))
	has(t, db, "kept")
}

func TestMovingPostgres_GoesBackToARestorePoint(t *testing.T) {
	t.Parallel()
	p, db := MovingPostgres(t)
	backup, err := p.Backup(t.Context())
	must(t, err)
	note(t, db, "before")
	must(t, p.RestorePoint(t.Context(), "here"))
	note(t, db, "after")
	must(t, p.Restore(t.Context(), backup, "here"))
	has(t, db, "before")
}

func TestMovingPostgres_RollsBackOnItsTimeline(t *testing.T) {
	t.Parallel()
	p, db := MovingPostgres(t)
	note(t, db, "before")
	snapshot, err := p.Backup(t.Context())
	must(t, err)
	note(t, db, "after")
	must(t, p.RollBack(t.Context(), snapshot))
	has(t, db, "before")
	var timeline int
	if err := db.QueryRow(t.Context(), `SELECT timeline_id FROM pg_control_checkpoint()`).Scan(&timeline); err != nil || timeline != 1 {
		t.Errorf("timeline %d, %v, want the first", timeline, err)
	}
}

func TestMovingPostgres_MovesIntoANewClusterAsADump(t *testing.T) {
	t.Parallel()
	p, db := MovingPostgres(t)
	note(t, db, "before")
	dump, err := p.Dump(t.Context())
	must(t, err)
	note(t, db, "after")
	must(t, p.MoveTo(dump))
	has(t, db, "before")
}

const noteSQL = `INSERT INTO jetbox.outbox (subject, payload) VALUES ('jobs.x', to_json($1::text))`

func note(t *testing.T, db *pgxpool.Pool, text string) {
	t.Helper()
	if _, err := db.Exec(t.Context(), noteSQL, text); err != nil {
		t.Fatal(err)
	}
}

// has checks that the primary has exactly the payloads in want, which must be in alphabetical order.
func has(t *testing.T, db *pgxpool.Pool, want ...string) {
	t.Helper()
	db.Reset() // the pool may still have connections to a former primary
	var same bool
	var got []string
	err := db.QueryRow(t.Context(), `SELECT coalesce(array_agg(payload #>> '{}' ORDER BY payload #>> '{}'), '{}') = $1, array_agg(payload #>> '{}') FROM jetbox.outbox`,
		want).Scan(&same, &got)
	if err != nil || !same {
		t.Fatalf("the primary has %v, %v, want %v", got, err, want)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
