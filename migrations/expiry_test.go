package migrations_test

import (
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestExpiry_AcceptsOnlyTimesThatAWorkerCanRead(t *testing.T) {
	t.Parallel()
	db := producer(t)
	for text, valid := range map[string]bool{
		"2030-01-31T09:00:00Z": true, "2028-02-29T23:59:59.123456789-03:30": true, "1999-12-31T00:00:00+14:00": true,
		"": false, "tomorrow": false, "1893456000": false, "2030-01-31": false, "2030-01-31T09:00:00": false, "2030-01-31 09:00:00Z": false,
		"2030-02-29T09:00:00Z": false, "2030-01-00T09:00:00Z": false, "2030-13-01T09:00:00Z": false, "2030-01-31T24:00:00Z": false,
		"2030-01-31T09:00:60Z": false, "2030-01-31T09:00:00+01": false, "0000-01-01T00:00:00Z": false,
	} {
		for _, sql := range []string{
			`SELECT jetbox.enqueue('jobs.a', '1', headers => json_build_object('Job-Expires-At', $1::text))`,
			`SELECT jetbox.schedule('jobs.a', '1', now(), headers => json_build_object('Job-Expires-At', $1::text))`,
		} {
			_, err := db.Exec(t.Context(), sql, text)
			if valid != (err == nil) || !valid && database.BrokenRule(err) != "job_expires_at_is_an_rfc_3339_time" {
				t.Errorf("%s with %q = %v, want it to be valid: %t", sql, text, err, valid)
			}
		}
		if _, err := time.Parse(time.RFC3339, text); valid && err != nil {
			t.Errorf("a worker cannot read %q: %v", text, err)
		}
	}
}

func TestExpiry_IsRefusedForUniqueAndPeriodicJobs(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	const headers = `headers => json_build_object('Job-Expires-At', now() + interval '1 hour'))`
	for sql, want := range map[string]string{
		`SELECT jetbox.enqueue('jobs.a', '1', ` + headers:                    "",
		`SELECT jetbox.enqueue('jobs.a', '1', unique_key => 'u', ` + headers: "job_expires_at_is_not_for_unique_jobs",
		`SELECT jetbox.every('a', '@daily', 'jobs.a', '1', ` + headers:       "job_expires_at_is_not_for_periodic_jobs",
	} {
		if _, err := db.Exec(t.Context(), sql); database.BrokenRule(err) != want || want == "" && err != nil {
			t.Errorf("%s = %v, want the rule %q", sql, err, want)
		}
	}
}

func TestPastFailures_LastAsLongAsTheResult(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	id := uuid.NewString() // has no timestamp, so its result expires based on when it was processed
	must(t, db, `SELECT jetbox.fail('worker', $1, 'jobs.a', 'no luck', '1', '{}')`, id)
	must(t, db, `SELECT jetbox.claim('worker', $1, 'jobs.a')`, id)
	for _, step := range []struct{ backdate, want string }{
		{`UPDATE jetbox.past_failure SET failed_at = now() - interval '60 days'`, "done 1 no luck"},
		{`UPDATE jetbox.inbox SET processed_at = now() - interval '30 days'`, "unknown 0"},
	} {
		must(t, db, step.backdate)
		must(t, db, `SELECT jetbox.keep_inbox()`)
		const stateSQL = `SELECT concat_ws(' ', state, (SELECT count(*) FROM jetbox.past_failure), errors -> 0 ->> 'error') FROM jetbox.job_status(ARRAY[$1::uuid])`
		if got := testenv.Value[string](t, db, stateSQL, id); got != step.want {
			t.Errorf("after %s, the state, the number of failures and the error are %q, want %q", step.backdate, got, step.want)
		}
	}
}

func TestExpiry_IsReportedAlthoughAnotherQueueHasARecordOfTheJob(t *testing.T) {
	t.Parallel()
	db, id := testenv.Database(t), uuid.New()
	must(t, db, `INSERT INTO jetbox.inbox (message_id, consumer, day, subject, ended_as)
		VALUES ($1, 'worker', '-infinity', 'jobs.a', 'expired'), ($1, 'worker-bulk', '-infinity', '', NULL)`, id)
	if got := testenv.Value[string](t, db, `SELECT jetbox.job($1) ->> 'state'`, id); got != "expired" {
		t.Errorf("the job is %s, want expired", got)
	}
}
