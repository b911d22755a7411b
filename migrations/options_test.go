package migrations_test

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestOutbox_RecognizesExpiryAndPriorityInAnyLetterCase(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `SELECT jetbox.enqueue('jobs.a', '1', headers => '{"job-expires-at" : "2030-01-31T09:00:00Z", "JOB-PRIORITY":"7", "a": "job-priority"}')`)
	const want = `{"Job-Expires-At" : "2030-01-31T09:00:00Z", "Job-Priority":"7", "a": "job-priority"}`
	if got := testenv.Value[string](t, db, `SELECT headers::text FROM jetbox.outbox`); got != want {
		t.Errorf("headers = %s, want %s", got, want)
	}
	_, err := db.Exec(t.Context(), `SELECT jetbox.enqueue('jobs.a', '1', headers => '{"job-expires-at": "tomorrow"}')`)
	if rule := database.BrokenRule(err); rule != "job_expires_at_is_an_rfc_3339_time" {
		t.Errorf("an invalid time in lower case: %v", err)
	}
}

func TestAfter_RefusesAPayloadWhoseFieldTheCountsWouldHide(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	const refused = "payload_has_no_field_batch"
	for payload, want := range map[string]string{
		`{"batch": "L-17"}`: refused, `{"batch": 0}`: refused, `{"batch": {"id": 17}}`: refused, `{"a": "\u0000", "b\u0061tch": []}`: refused,
		`{"batch": null}`: "", `{"batch": {"id": "", "total": 0}}`: "", `{"a": {"batch": 1}, "b": "\ud800 \\u0000"}`: "",
	} {
		_, err := db.Exec(t.Context(), `SELECT jetbox.after('{}', 'jobs.report', $1::text::json)`, payload)
		if database.BrokenRule(err) != want || want == "" && err != nil {
			t.Errorf("%s: %v, want the broken rule %q", payload, err, want)
		}
	}
}

func TestFail_RetriesForAlmostADayUnlessAttemptsAreLimited(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	const failSQL = `SELECT coalesce(dead, '') FROM jetbox.fail('own', 'order-17', 'jobs.a', 'no route', '', '{}')`
	for range 8 {
		if dead := testenv.Value[string](t, db, failSQL); dead != "" {
			t.Fatalf("the job became a dead letter too early: %s", dead)
		}
	}
	must(t, db, `UPDATE jetbox.failed_attempt SET failed_at = failed_at - interval '22.5 hours'`)
	if dead := testenv.Value[string](t, db, failSQL); dead != "attempt 9 failed, and the message has been failing for 22.5 hours: no route" {
		t.Errorf("after 22.5 hours, the reason is %q", dead)
	}
}

func TestFail_SchedulesTheLastAttemptWithin23HoursOfTheFirst(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	const minutesSQL = `SELECT ceil(retry_ms / 60000.0)::int FROM jetbox.fail('own', 'order-17', 'jobs.a', 'no route', '', '{}', retry_after => '2 days')`
	first := testenv.Value[int](t, db, minutesSQL)
	must(t, db, `UPDATE jetbox.failed_attempt SET failed_at = failed_at - interval '22 hours'`)
	if last := testenv.Value[int](t, db, minutesSQL); first != 22*60+30 || last < 1 || last > 30 {
		t.Errorf("the delay is %d minutes at first and %d after 22 hours, want 1350 and at most 30", first, last)
	}
}

func TestClaim_NeverTakesAMessageForADuplicateOfAnotherSubjects(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	const claimSQL = `SELECT jetbox.claim('own', 'order-17', $1)`
	if !testenv.Value[bool](t, db, claimSQL, "jobs.charge") || testenv.Value[bool](t, db, claimSQL, "jobs.charge") {
		t.Error("the first message was not claimed exactly once")
	}
	if _, err := db.Exec(t.Context(), claimSQL, "jobs.ship"); database.Code(err) != "22023" {
		t.Errorf("claim for another subject = %v, want an error", err)
	}
	for range 2 {
		must(t, db, `SELECT jetbox.fail('own', 'order-17', 'jobs.ship', 'the claim has failed', '1', '{}')`)
	}
	if n := testenv.Value[int](t, db, `SELECT count(*) FROM jetbox.dead_letter WHERE reason LIKE '% jobs.charge, % jobs.ship %'`); n != 1 {
		t.Errorf("%d dead letters name both subjects, want 1", n)
	}
}
