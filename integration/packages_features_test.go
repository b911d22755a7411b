package integration_test

// This file checks what an application can ask of every package. To check a package, run offersEveryFeature with an
// application that runs at least two jobs at once, and defines these jobs. Their payload is {"n": N}.
//
//	note           is transactional and fair. It inserts the effect ("note", its key, N), and returns {"n": N, "tenant": what its
//	               middleware has read, "enqueued_at": in RFC 3339, "batch": the counts of its batch or null}.
//	ledger.credit  are transactional, and share one rule with ordered and skip_dead. They insert the effect ("ledger", their
//	ledger.debit   key, N), and fail permanently if N is negative.
//	flaky          throws "nothing is left". Its first retry delay is one hour, and its longest is two hours.
//	busy           reports 40 percent with the note "waiting", and returns once it is cancelled.
//
// Middleware around enqueueing sets the header Tenant to "acme", and middleware around running reads it.
//
// The job "client" is not transactional, and stands for a web process. Its payload is {"calls": [CALL, ...], "rollback": BOOL}.
// It makes the calls in one transaction, which it then commits or rolls back, and returns the array of their results. If a call
// throws, it rolls back and returns {"error": MESSAGE}. A JOB is {"name", "n"}, and optionally "key", "id", "unique_key", "run_at"
// (in RFC 3339), "wait" and "longest_wait" (such as "1h"). The calls and their results are:
//
//	{"op": "enqueue", "job": JOB}                   the ID
//	{"op": "many", "jobs": [JOB]}                   the IDs
//	{"op": "after", "jobs": [JOB], "job": JOB}      the ID of job, which runs after jobs
//	{"op": "cancel", "id"}                          a boolean
//	{"op": "reschedule", "id", "run_at"}            a boolean
//	{"op": "every", "name", "cron", "job": JOB}     null
//	{"op": "remove_schedule", "name"}               a boolean
//	{"op": "status", "id"}                          {"state", "percent", "note", "result", "errors": [MESSAGE]}
//	{"op": "wait", "id", "seconds"}                 the job's result, or "timeout"
//	{"op": "enqueued"}, {"op": "run_enqueued"}      the N of each job that this helper for tests returns
//	{"op": "sql", "sql"}                            null; the statement returns one column of text

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

const farFuture = `"2099-01-01T00:00:00Z"`

// offersEveryFeature checks all features with one worker.
func (d *deployment) offersEveryFeature() {
	d.replica("worker")
	d.enqueuesManyJobsWithTheirOwnOptions()
	d.leavesNothingAfterARollback()
	d.mergesAndDebouncesJobs()
	d.runsAnIDOnce()
	d.readsAndAwaitsAJob()
	d.cancelsAndMovesJobs()
	d.runsAJobAfterOthers()
	d.addsAndRemovesSchedules()
	d.showsNewJobsToTheHelpersForTests()
	d.keepsSeveralKindsOfJobInOneOrder()
	// This comes last, so that jobs that must not run have had time to.
	d.await("after:1,2,3 debounced:3 delayed:1 ledger:1,2,4,5 many1:1 many2:2 merged:1 moved:1 once:1,2 read:7", `
		SELECT string_agg(key || ':' || ns, ' ' ORDER BY key COLLATE "C")
		FROM (SELECT key, string_agg(n::text, ',' ORDER BY n) AS ns FROM effect WHERE key <> 'every' GROUP BY key) e`)
}

// ask has the application make calls in one transaction, and returns their results as Postgres prints jsonb.
func (d *deployment) ask(rollback bool, calls ...string) string {
	d.t.Helper()
	id := d.send("client", fmt.Sprintf(`{"rollback": %t, "calls": [%s]}`, rollback, strings.Join(calls, ",")))
	const result = `FROM jetbox.inbox WHERE message_id = $1 AND result IS NOT NULL`
	d.await("true", `SELECT count(*) > 0 `+result, id)
	return testenv.Value[string](d.t, d.db, `SELECT result::jsonb::text `+result+` LIMIT 1`, id)
}

// commits makes calls and commits them. Their results must contain want.
func (d *deployment) commits(want string, calls ...string) {
	d.t.Helper()
	if got := d.ask(false, calls...); !strings.Contains(got, want) {
		d.t.Fatalf("%s returned %s, want %s", calls, got, want)
	}
}

// rollsBack is like commits, but rolls the calls back.
func (d *deployment) rollsBack(want string, calls ...string) {
	d.t.Helper()
	if got := d.ask(true, calls...); !strings.Contains(got, want) {
		d.t.Fatalf("%s returned %s, want %s", calls, got, want)
	}
}

// newIDs commits calls that each return an ID.
func (d *deployment) newIDs(calls ...string) (ids []string) {
	d.t.Helper()
	if got := d.ask(false, calls...); json.Unmarshal([]byte(got), &ids) != nil || len(ids) != len(calls) {
		d.t.Fatalf("%s returned %s, want IDs", calls, got)
	}
	return ids
}

func jobJSON(name, key string, n int, options ...string) string {
	return fmt.Sprintf(`{%s}`, strings.Join(append(options, fmt.Sprintf(`"name": %q, "key": %q, "n": %d`, name, key, n)), ", "))
}

func noteJSON(key string, n int, options ...string) string {
	return jobJSON("note", key, n, options...)
}

func opEnqueue(job string) string { return `{"op": "enqueue", "job": ` + job + `}` }

func opMany(jobs ...string) string {
	return `{"op": "many", "jobs": [` + strings.Join(jobs, ",") + `]}`
}

func opAfter(last string, jobs ...string) string {
	return `{"op": "after", "job": ` + last + `, "jobs": [` + strings.Join(jobs, ",") + `]}`
}

func opEvery(name string) string {
	return fmt.Sprintf(`{"op": "every", "name": %q, "cron": "@every 1s", "job": %s}`, name, noteJSON(name, 1))
}

func opOnJob(op, id string, fields ...string) string {
	return fmt.Sprintf(`{%s}`, strings.Join(append(fields, fmt.Sprintf(`"op": %q, "id": %q`, op, id)), ", "))
}

func chosenID() (id, option string) {
	id = uuid.NewString()
	return id, fmt.Sprintf(`"id": %q`, id)
}

func (d *deployment) enqueuesManyJobsWithTheirOwnOptions() {
	id, withID := chosenID()
	d.commits(`", "`+id+`", "`, opMany(noteJSON("many1", 1), noteJSON("many3", 3, withID, `"run_at": `+farFuture), noteJSON("many2", 2)))
	d.await("many3 acme", `SELECT key || ' ' || (headers->>'Tenant') FROM jetbox.scheduled WHERE message_id = $1 AND run_at = '2099-01-01Z'`, id)
	d.commits("[[]]", opMany())
	d.commits("job at index 1", opMany(noteJSON("invalid", 1), noteJSON(strings.Repeat("k", 5000), 2)))
}

func (d *deployment) leavesNothingAfterARollback() {
	_, withID := chosenID()
	d.rollsBack(`", null]`,
		opMany(noteJSON("undone", 1), noteJSON("undone", 2, `"run_at": `+farFuture), jobJSON("ledger.credit", "undone", 3)),
		opEnqueue(noteJSON("undone", 4, withID)), opEnqueue(noteJSON("undone", 5, `"unique_key": "undone", "wait": "1s"`)),
		opAfter(noteJSON("undone", 7), noteJSON("undone", 6)), opEvery("undone"))
	for _, table := range []string{"outbox", "scheduled", "batch", "repeat"} {
		d.await("0", `SELECT count(*) FROM jetbox.`+table+` WHERE key = 'undone'`)
	}
}

func (d *deployment) mergesAndDebouncesJobs() {
	var calls []string
	for n := 1; n <= 3; n++ {
		calls = append(calls,
			opEnqueue(noteJSON("debounced", n, `"unique_key": "debounced", "wait": "1s", "longest_wait": "1h"`)),
			opEnqueue(noteJSON("delayed", 1, `"unique_key": "delayed", "run_at": "2020-01-01T00:00:00Z"`)),
			opEnqueue(noteJSON("held", n, `"unique_key": "held", "wait": "1h"`)),
			opEnqueue(noteJSON("merged", n, `"unique_key": "merged", "wait": "1s"`)))
	}
	ids := d.newIDs(calls...)
	d.commits(`"n": 1`, opOnJob("wait", ids[len(ids)-1], `"seconds": 25`)) // the result of the job that ran instead
}

func (d *deployment) runsAnIDOnce() {
	id, withID := chosenID()
	_, withOtherID := chosenID()
	for range 2 {
		now, scheduled := noteJSON("once", 1, withID), noteJSON("once", 2, withOtherID, `"run_at": "2020-01-01T00:00:00Z"`)
		d.commits(`["`+id+`"`, opEnqueue(now), opEnqueue(scheduled), opMany(now, scheduled))
		d.await("2", `SELECT count(*) FROM effect WHERE key = 'once'`)
	}
}

func (d *deployment) readsAndAwaitsAJob() {
	ids := d.newIDs(opEnqueue(noteJSON("read", 7)), opEnqueue(jobJSON("flaky", "flaky", 0)))
	done, flaky := ids[0], ids[1]
	d.commits(`"tenant": "acme"`, opOnJob("wait", done, `"seconds": 25`))
	d.commits(`"state": "done", "errors": [], "result": {"n": 7`, opOnJob("status", done))
	d.await("true", `SELECT bool_and((result->>'enqueued_at')::timestamptz BETWEEN created_at - interval '1s' AND processed_at + interval '1s')
		FROM jetbox.inbox JOIN (SELECT message_id, min(created_at) AS created_at FROM jetbox.outbox GROUP BY 1) o USING (message_id) WHERE message_id = $1`, done)

	d.await("true", `SELECT run_at - now() BETWEEN '20 minutes' AND '1 hour' FROM jetbox.job_status(ARRAY[$1::uuid])`, flaky)
	d.commits("nothing is left", opOnJob("status", flaky))
	d.commits(`["timeout"]`, opOnJob("wait", flaky, `"seconds": 0.1`))
	d.commits(`"state": "unknown"`, opOnJob("status", uuid.NewString()))
	d.commits("jetbox_api", `{"op": "sql", "sql": "SELECT set_config('role', 'jetbox_producer', true)"}`, opOnJob("status", done))
	d.commits("[false]", opOnJob("cancel", done))

	busy := d.newIDs(opEnqueue(jobJSON("busy", "busy", 0)))[0]
	d.await("40", `SELECT percent FROM jetbox.at_work WHERE message_id = $1`, busy)
	d.commits(`[{"note": "waiting", "state": "running", "errors": [], "result": null, "percent": 40}, true]`, opOnJob("status", busy), opOnJob("cancel", busy))
}

func (d *deployment) cancelsAndMovesJobs() {
	ids := d.newIDs(opEnqueue(noteJSON("cancelled", 1, `"run_at": `+farFuture)), opEnqueue(noteJSON("moved", 1, `"run_at": `+farFuture)))
	calls := []string{opOnJob("cancel", ids[0]), opOnJob("reschedule", ids[1], `"run_at": "2020-01-01T00:00:00Z"`)}
	d.rollsBack("[true, true]", calls...)
	d.await("2", `SELECT count(*) FROM jetbox.job_status($1::uuid[]) WHERE state = 'scheduled' AND run_at = '2099-01-01Z'`, ids)
	d.commits("[true, true]", calls...)
	d.await("cancelled done", `SELECT string_agg(state, ' ' ORDER BY state) FROM jetbox.job_status($1::uuid[])`, ids)
	d.commits("[false, false]", calls...)

	id, withID := chosenID()
	d.commits(", true]", opEnqueue(noteJSON("cancelled", 2, withID)), opOnJob("cancel", id))
}

func (d *deployment) runsAJobAfterOthers() {
	last := d.newIDs(opAfter(noteJSON("after", 3), noteJSON("after", 1), noteJSON("after", 2), jobJSON("ledger.debit", "after", -1)))[0]
	d.await("true", `SELECT result::jsonb @> '{"tenant": "acme", "batch": {"total": 3, "done": 2, "dead": 1}}' FROM jetbox.job_status(ARRAY[$1::uuid])`, last)
	d.await("3", `SELECT n FROM effect WHERE key = 'after' ORDER BY id DESC LIMIT 1`)
}

func (d *deployment) addsAndRemovesSchedules() {
	const remove = `{"op": "remove_schedule", "name": "every"}`
	d.commits("[null, null]", opEvery("every"), opEvery("every"))
	d.rollsBack("[true]", remove)
	d.await("true", `SELECT count(*) > 0 FROM effect WHERE key = 'every'`)
	d.commits("[true, false]", remove, remove)
	d.await("0", `SELECT count(*) FROM jetbox.repeat WHERE name = 'every'`)
}

func (d *deployment) showsNewJobsToTheHelpersForTests() {
	const list, run = `{"op": "enqueued"}`, `{"op": "run_enqueued"}`
	_, twice := chosenID()
	cancelled, withID := chosenID()
	d.rollsBack("[1, 2, 4, 5], [1, 2, 4, 5], []]",
		opMany(noteJSON("tested", 1, twice), noteJSON("tested", 1, twice), noteJSON("tested", 2, `"unique_key": "tested", "wait": "1h"`)),
		opEnqueue(noteJSON("tested", 3, withID)), opOnJob("cancel", cancelled), opAfter(noteJSON("tested", 5), noteJSON("tested", 4)),
		list, run, list)
	d.rollsBack(`", []]`, opAfter(noteJSON("tested", 2), noteJSON("tested", 1, `"run_at": `+farFuture)), run)
}

func (d *deployment) keepsSeveralKindsOfJobInOneOrder() {
	d.await("true", `SELECT fair FROM jetbox.subject WHERE pattern = $1`, d.app.prefix+"note")
	d.await("1", `SELECT count(*) FROM jetbox.subject WHERE pattern LIKE $1 AND ordered AND skip_dead`, d.app.prefix+"ledger.%")
	var jobs []string
	for i, n := range []int{1, 2, -3, 4, 5} {
		jobs = append(jobs, jobJSON([]string{"ledger.credit", "ledger.debit"}[i%2], "ledger", n))
	}
	d.commits(`[["`, opMany(jobs...))
	d.await("1 2 4 5", `SELECT string_agg(n::text, ' ' ORDER BY id) FROM effect WHERE key = 'ledger'`)
}
