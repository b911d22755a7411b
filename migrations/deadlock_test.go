package migrations_test

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/migrations"
)

// A worker's transaction first reads jetbox.waiting and then writes to it. If a migration upgraded its own lock on the
// table between the read and the write, the migration and the worker would deadlock.
func TestUp_DoesNotDeadlockWithAWorkerOfTheLatestRelease(t *testing.T) {
	t.Parallel()
	releases := testenv.Releases(t, "..")
	db, ctx := testenv.Stored(t, "..", releases[len(releases)-1]), t.Context()
	worker, err := pgx.ConnectConfig(ctx, db)
	if err != nil {
		t.Fatal(err)
	}
	defer worker.Close(context.Background())
	if _, err := worker.Exec(ctx, `BEGIN; SELECT FROM jetbox.waiting`); err != nil {
		t.Fatal(err)
	}
	migrated := make(chan error, 1)
	go func() {
		_, err := migrations.Up(ctx, db)
		migrated <- err
	}()
	// Postgres does not announce lock waits, so the test polls for them.
	for waits := false; !waits && len(migrated) == 0; time.Sleep(time.Millisecond) {
		const waitsSQL = `SELECT EXISTS (SELECT FROM pg_locks WHERE relation = 'jetbox.waiting'::regclass AND NOT granted
			AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))`
		if err := worker.QueryRow(ctx, waitsSQL).Scan(&waits); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := worker.Exec(ctx, `UPDATE jetbox.waiting SET key = key; COMMIT`); err != nil {
		t.Errorf("the worker's transaction failed: %v", err)
	}
	if err := <-migrated; err != nil {
		t.Errorf("Up = %v", err)
	}
}
