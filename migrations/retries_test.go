package migrations_test

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// failInLane stores n jobs whose next attempt is due after the given delay.
func failInLane(t *testing.T, db database.DB, subject string, n int, delay string) {
	t.Helper()
	must(t, db, `WITH failed AS (
			INSERT INTO jetbox.waiting (id, message_id, pattern, line, subject, payload, due_at, lane)
			SELECT nextval('jetbox.outbox_id_seq'), jetbox.uuidv7(), '', '', $1, '1', now() + $3::text::interval, 'S ' || $1 FROM generate_series(1, $2) RETURNING *
		), entry AS (INSERT INTO jetbox.waiting_line SELECT DISTINCT '', '', due_at FROM failed)
		INSERT INTO jetbox.failed_attempt (message_id, consumer, attempt, kind, error, retry_at, job_subject, asleep)
		SELECT message_id, 'w', 0, 'blocked', 'busy', due_at, subject, true FROM failed`, subject, n, delay)
}

const fetchSQL = `SELECT FROM jetbox.fetch_retries('w', 'S', gen_random_uuid(), '30 s', true, true, '^jobs[.]', '{S jobs.many, S jobs.few}', '{10, 10}')`

func TestRetries_OfOneHandlerCostTheOthersNothing(t *testing.T) {
	t.Parallel()
	few, many := testenv.Database(t), testenv.Database(t)
	failInLane(t, few, "jobs.many", 1, "1 hour")
	failInLane(t, many, "jobs.many", 10_000, "1 hour")
	for _, sql := range []string{
		`SELECT jetbox.wake_jobs('w', '[{"prefix": "jobs.few", "subjects": "^jobs[.]few$", "key": "", "most": 25, "seconds": 0}]')`,
		`SELECT jetbox.any_retries('w', 'S')`, fetchSQL, giveTurnsSQL,
	} {
		if base, pages := readsOf(t, few, sql), readsOf(t, many, sql); pages > base+50 {
			t.Errorf("%s has read %d pages beside one waiting job, and %d beside 10,000", sql, base, pages)
		}
	}
}

func TestRetries_AreFetchedOnceAndNotBehindThoseOfAnotherHandler(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	failInLane(t, db, "jobs.many", 500, "-1 hour")
	failInLane(t, db, "jobs.few", 3, "-1 second")
	must(t, db, giveTurnsSQL)
	for _, want := range []int64{13, 10} {
		if got := count(t, db, fetchSQL); got != want {
			t.Errorf("%d jobs were fetched, want %d", got, want)
		}
	}
	if n := count(t, db, `SELECT FROM jetbox.outbox`); n > 0 {
		t.Errorf("%d retries were also published", n)
	}
}

func TestRetries_ArePublishedUpToALimitOnlyIfNoWorkerPollsTheirLane(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	failInLane(t, db, "jobs.many", 100, "-1 hour")
	failInLane(t, db, "jobs.removed", 1500, "-1 hour")
	must(t, db, giveTurnsSQL)
	must(t, db, fetchSQL)
	must(t, db, `UPDATE jetbox.waiting SET turn_at = turn_at - interval '1 minute'`)
	for range 2 {
		must(t, db, `SELECT jetbox.end_known_turns()`)
		if got := ask[string](t, db, `SELECT string_agg(DISTINCT subject, ' ') || ' ' || count(*) FROM jetbox.outbox`); got != "jobs.removed 1000" {
			t.Errorf("the outbox has %s, want jobs.removed 1000", got)
		}
	}
}

func TestRetriesSoon_CountsDueAndSleepingJobsUnlessTheHandlerHasAskedForLonger(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	failInLane(t, db, "jobs.few", 3, "-1 second")
	failInLane(t, db, "jobs.many", 20, "1 hour")
	must(t, db, giveTurnsSQL)
	want := func(n int) {
		t.Helper()
		if got := ask[int](t, db, `SELECT jetbox.retries_soon('w', 'S', '{jobs.>}') + jetbox.retries_soon('other', 'S', '{mail.>}')`); got != n {
			t.Errorf("%d retries will run soon, want %d", got, n)
		}
	}
	want(23)
	must(t, db, `UPDATE jetbox.failed_attempt SET kind = 'deferred' WHERE job_subject = 'jobs.many'`)
	want(3)
}
