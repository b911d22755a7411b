package migrations_test

import (
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestCancel_WaitsForAnotherCancellationOfTheSameJob(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	cancel := `SELECT jetbox.cancel('` + ask[string](t, db, `SELECT jetbox.enqueue('jobs.a', '1')::text`) + `')`
	first, second := open(t, db, pgx.ReadCommitted, cancel), open(t, db, pgx.ReadCommitted, `SET LOCAL lock_timeout = 0; SET LOCAL statement_timeout = 0`)
	var cancelled bool
	done := make(chan error, 1)
	go func() { done <- second.QueryRow(t.Context(), cancel).Scan(&cancelled) }()
	testenv.Eventually(t, "one wait that is long enough for Postgres to detect a deadlock", func() bool {
		return count(t, db, `SELECT FROM pg_locks l JOIN pg_stat_activity a USING (pid)
			WHERE a.datname = current_database() AND l.waitstart < clock_timestamp() - interval '300 milliseconds'`) == 1
	})
	if err := first.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil || cancelled {
		t.Errorf("the second cancellation = %t, %v, want false", cancelled, err)
	}
}

func TestCancelMany_OmitsAllJobsThatAnOpenTransactionIsCancelling(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `SELECT jetbox.enqueue('jobs.a', to_json(i)) FROM generate_series(1, 51) i`)
	open(t, db, pgx.ReadCommitted, `SELECT jetbox.cancel(message_id) FROM jetbox.outbox WHERE payload::text <> '1'`)
	const cancelAll = `SELECT FROM (SELECT array_agg(message_id) AS ids, array_agg(subject) AS subjects FROM jetbox.outbox) o, jetbox.cancel_many(o.ids, o.subjects, NULL)`
	if n := count(t, db, cancelAll); n != 1 {
		t.Errorf("%d jobs were cancelled, want only the one that was free", n)
	}
}
