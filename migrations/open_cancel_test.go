package migrations_test

import (
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// withoutWaiting runs sql, and fails the test if it has to wait for a lock.
func withoutWaiting(t *testing.T, db *pgxpool.Pool, sql string) {
	t.Helper()
	must(t, db, `SET LOCAL lock_timeout = '2s'; `+sql)
}

func TestCancel_LocksNoWaitingJobUntilItCommits(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.a', true)`)
	id := arrive(t, db, "jobs.a", "key", "due_at", "now() + '1 hour'")
	rollback(t, db, func(tx pgx.Tx) {
		must(t, tx, `SELECT jetbox.cancel($1)`, id)
		withoutWaiting(t, db, `SELECT FROM jetbox.waiting FOR UPDATE NOWAIT`)
		if err := tx.Commit(t.Context()); err != nil {
			t.Fatal(err)
		}
	})
	if n := count(t, db, `SELECT FROM jetbox.waiting`); n > 0 {
		t.Error("the cancelled job is still blocking its key")
	}
}

func TestOpenAnswer_IsNotMistakenForAnotherCheckOfTheSameJob(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	id := arrive(t, db, "", "", "due_at", "now()")
	var isOpen bool
	checked := make(chan error, 1)
	rollback(t, db, func(tx pgx.Tx) { // a check that has been preempted while it holds the job's lock
		must(t, tx, `SELECT pg_advisory_xact_lock_shared(hashtext('jetbox.probe')), jetbox.lock_answers(ARRAY[$1::uuid])`, id)
		go func() { checked <- db.QueryRow(t.Context(), `SELECT jetbox.is_being_answered($1)`, id).Scan(&isOpen) }()
		testenv.Eventually(t, "the second check ends or waits for the first", func() bool {
			return len(checked) > 0 || count(t, db, `SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'`) > 0
		})
	})
	if err := <-checked; err != nil || isOpen {
		t.Errorf("is_being_answered = %t, %v", isOpen, err)
	}
}

func TestCancel_CommitsUnderRepeatableReadAlthoughItsJobHasGotATurn(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	id := arrive(t, db, "", "", "due_at", "now()")
	err := pgx.BeginTxFunc(t.Context(), db, pgx.TxOptions{IsoLevel: pgx.RepeatableRead}, func(tx pgx.Tx) error {
		must(t, tx, `SELECT jetbox.cancel($1)`, id)
		withoutWaiting(t, db, `SELECT jetbox.give_turns('infinity')`)
		return nil
	})
	if state := ask[string](t, db, `SELECT jetbox.job($1) ->> 'state'`, id); err != nil || state != "cancelled" {
		t.Errorf("the job is %s, and the commit returned %v", state, err)
	}
}

// A prepared transaction, or one that has made its constraints immediate, holds the rows of the jobs that it has cancelled.
func TestTurns_SkipALockedJobWithoutLettingItsKeyOvertakeIt(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.a', true)`)
	must(t, db, `SELECT jetbox.give_turns('infinity')`) // applies the new rule
	running := arrive(t, db, "jobs.a", "passes", "due_at", "now()")
	must(t, db, `SELECT jetbox.give_turns('infinity')`)
	locked := []string{arrive(t, db, "jobs.a", "passes", "due_at", "now()"), arrive(t, db, "jobs.a", "waits", "due_at", "now()"), arrive(t, db, "", "", "unique_key", "'new'")}
	arrive(t, db, "jobs.a", "waits", "due_at", "now()")
	arrive(t, db, "jobs.a", "free", "due_at", "now()")
	must(t, db, `INSERT INTO jetbox.relay_stream (name, takes) VALUES ('JOBS', '^jobs')`)
	const withTurnSQL = `SELECT coalesce(string_agg(line, ' ' ORDER BY line), '') FROM jetbox.waiting WHERE turn_at IS NOT NULL`
	rollback(t, db, func(tx pgx.Tx) {
		must(t, tx, `SELECT jetbox.cancel(id) FROM unnest($1::uuid[]) id`, locked)
		must(t, tx, `SET CONSTRAINTS ALL IMMEDIATE`)
		withoutWaiting(t, db, `SELECT jetbox.pass_turn('worker', '`+running+`', '`+running+`', 'JOBS', '^jobs', '1 minute', true)`)
		withoutWaiting(t, db, `SELECT jetbox.give_turns('infinity')`)
		if got := ask[string](t, db, withTurnSQL); got != "free" {
			t.Errorf("the lines with a turn are %q, want only the one without a locked job", got)
		}
	})
	testenv.Eventually(t, "the turns of the unlocked jobs", func() bool {
		must(t, db, `SELECT jetbox.give_turns('infinity')`)
		return ask[string](t, db, withTurnSQL) == " free passes waits"
	})
}

func TestPassTurn_DoesNotStartAJobWhoseCancellationIsOpen(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.a', true)`)
	must(t, db, `INSERT INTO jetbox.relay_stream (name, takes) VALUES ('JOBS', '')`)
	must(t, db, `SELECT jetbox.give_turns('infinity')`) // applies the new rule
	running := map[string]string{"cancelled": arrive(t, db, "jobs.a", "cancelled", "due_at", "now()"), "other": arrive(t, db, "jobs.a", "other", "due_at", "now()")}
	must(t, db, `SELECT jetbox.give_turns('infinity')`)
	cancelled := arrive(t, db, "jobs.a", "cancelled", "due_at", "now()")
	arrive(t, db, "jobs.a", "other", "due_at", "now()")
	rollback(t, db, func(tx pgx.Tx) {
		must(t, tx, `SELECT jetbox.cancel($1)`, cancelled)
		for key, want := range map[string]int64{"cancelled": 0, "other": 1} {
			if got := count(t, db, `SELECT FROM jetbox.pass_turn('worker', $1, $1, 'JOBS', '', '1 minute', true)`, running[key]); got != want {
				t.Errorf("the turn of the key %q was passed to %d jobs, want %d", key, got, want)
			}
		}
	})
}

func TestMerge_SkipsAJobWhoseCancellationIsOpen(t *testing.T) {
	t.Parallel()
	for name, isSeen := range map[string]bool{"a waiting job": true, "a job that arrives with its twin": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := testenv.Database(t)
			cancelled := arrive(t, db, "", "", "unique_key", "'u'", "wait", "'1 hour'")
			if isSeen {
				must(t, db, `SELECT jetbox.give_turns('infinity')`)
			}
			rollback(t, db, func(tx pgx.Tx) {
				must(t, tx, `SELECT jetbox.cancel($1)`, cancelled)
				twins := []string{arrive(t, db, "", "", "unique_key", "'u'", "wait", "'1 hour'"), arrive(t, db, "", "", "unique_key", "'u'", "wait", "'1 hour'")}
				withoutWaiting(t, db, `SELECT jetbox.give_turns('infinity')`)
				if got := ask[string](t, db, `SELECT string_agg(result ->> 'merged_into', ' ') FROM jetbox.inbox`); got != twins[0] {
					t.Errorf("jobs were merged into %s, want only one into %s", got, twins[0])
				}
			})
		})
	}
}

func TestFinishJob_FailsInsteadOfWaitingForACancellation(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	cancelled, other := arrive(t, db, "", "", "due_at", "now()"), arrive(t, db, "", "", "due_at", "now()")
	const finishSQL = `SELECT jetbox.finish_job($1, 'jobs.a', '1')`
	rollback(t, db, func(tx pgx.Tx) {
		must(t, tx, `SELECT jetbox.cancel($1)`, cancelled)
		if _, err := db.Exec(t.Context(), finishSQL, cancelled); !database.IsLockTimeout(err) {
			t.Errorf("finish_job returned %v, want lock_not_available", err)
		}
		must(t, db, finishSQL, other)
	})
	must(t, db, finishSQL, cancelled)
}

// A lock on a table stands in for the lock that a session holds while it extends that table on a stalled disk.
func TestFinishJob_WaitsOutAStall(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	id, finished := arrive(t, db, "", "", "due_at", "now()"), make(chan error, 1)
	rollback(t, db, func(tx pgx.Tx) {
		must(t, tx, `LOCK TABLE jetbox.awaited IN SHARE MODE`)
		go func() {
			_, err := db.Exec(t.Context(), `SELECT jetbox.finish_job($1, 'jobs.a', '1')`, id)
			finished <- err
		}()
		testenv.Eventually(t, "a wait that outlasts the lock timeout", func() bool {
			return len(finished) > 0 || count(t, db, `SELECT FROM pg_stat_activity
				WHERE datname = current_database() AND wait_event_type = 'Lock' AND now() > query_start + '600 ms'`) > 0
		})
	})
	if err := <-finished; err != nil {
		t.Error(err)
	}
}

func TestCancelMany_OmitsAScheduledJobThatAnOpenTransactionIsMoving(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	ids := ask[[]string](t, db, `SELECT array_agg(jetbox.schedule('jobs.a', '1', now() + '1 hour')::text) FROM generate_series(1, 2)`)
	rollback(t, db, func(tx pgx.Tx) {
		must(t, tx, `SELECT jetbox.reschedule($1, now() + '2 hours')`, ids[0])
		if got := ask[string](t, db, `SELECT string_agg(id::text, ' ') FROM jetbox.cancel_many($1, '{jobs.a,jobs.a}', NULL)`, ids); got != ids[1] {
			t.Errorf("the cancelled jobs are %s, want only %s", got, ids[1])
		}
	})
}

// Workers skip the locks on answers until jetbox.answer is first called, and that call must wait for them.
func TestCancel_DoesNotCountAsTheFirstAnswer(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `SELECT jetbox.see_consumer('JOBS', 'w')`)
	id := ask[string](t, db, `SELECT jetbox.enqueue('jobs.a', '{}')::text`)
	if !ask[bool](t, db, `SELECT jetbox.cancel($1)`, id) {
		t.Fatal("the job was not cancelled")
	}
	if ask[bool](t, db, `SELECT jetbox.answers_are_used()`) {
		t.Error("after a cancellation, answers_are_used is true")
	}
}
