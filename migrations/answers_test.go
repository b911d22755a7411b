package migrations_test

import (
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// The outbox has no B-tree on message_id, so without jetbox.answer_hint each answer could scan the whole backlog.
func TestAnswer_FindsTheJobsOfABacklogInAFewPages(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.outbox (subject, payload) SELECT 'jobs.' || n, to_json(repeat('x', 100)) FROM generate_series(1, 5000) n`)
	ids := ask[[]string](t, db, `SELECT array_agg(message_id::text ORDER BY id) FROM jetbox.outbox`)
	session, err := db.Acquire(t.Context()) // a session remembers where it found the previous job
	if err != nil {
		t.Fatal(err)
	}
	defer session.Release()
	find := func(i int) string { return `SELECT jetbox.answered_subject('` + ids[i] + `')` }
	readsOf(t, session, find(3000))
	for i := 3020; i < 3400; i += 20 {
		if reads := readsOf(t, session, find(i)); reads > 40 {
			t.Errorf("finding job %d reads %d pages", i, reads)
		}
	}
	for i, want := range map[int]string{0: "jobs.1", 2000: "jobs.2001", 4999: "jobs.5000"} {
		if got := ask[string](t, db, find(i)); got != want {
			t.Errorf("job %d, which is far from the previous answer, has the subject %s, want %s", i, got, want)
		}
	}
}

func TestAnswer_FinishesAWaitingJobOnce(t *testing.T) {
	t.Parallel()
	for name, sql := range map[string]string{
		"with another consumer's name": `SELECT jetbox.answer(id, jetbox.declined(), 'billing') FROM job`,
		"with its former ID":           `SELECT jetbox.answer(former_id, jetbox.declined()) FROM job`,
		"without standard strings":     `SET LOCAL standard_conforming_strings = off; SELECT jetbox.answer(id, jetbox.declined()) FROM job`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := testenv.Database(t)
			must(t, db, `INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ('JOBS', '', true);
				SELECT jetbox.see_consumer('JOBS', 'worker');
				CREATE TABLE job AS SELECT jetbox.enqueue('jobs.a', '1') AS id, jetbox.uuidv7_at(now() + interval '60 days') AS former_id;
				INSERT INTO jetbox.operator_action (actor, action, message_id, details) SELECT 'test', 'run_now', former_id, jsonb_build_object('runs_as', id) FROM job;
				INSERT INTO jetbox.awaited (message_id, consumer, subject, attempt, until) SELECT id, 'worker', 'jobs.a', 1, now() + interval '1 hour' FROM job`)
			must(t, db, sql)
			if n := count(t, db, `SELECT FROM jetbox.inbox WHERE ended_as = 'declined'`); n != 1 {
				t.Errorf("%d jobs are declined, want 1", n)
			}
			if _, err := db.Exec(t.Context(), sql); database.Code(err) != "JB002" {
				t.Errorf("the second answer returned %v, want JB002", err)
			}
		})
	}
}

func TestAnswer_KeepsADeclinedResultUnchanged(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ('JOBS', '', true); SELECT jetbox.see_consumer('JOBS', 'worker')`)
	for _, result := range []string{
		`"a\u0000b"`, `{"reason": "card \ud83d"}`, `{"\ude00": 1}`, `"\ud83d\ude00 é"`, `["\/u", "\\u0000", "\\\u0000", "\\/", "\//", "\"}"]`, `"null"`,
	} {
		id := ask[string](t, db, `SELECT jetbox.enqueue('jobs.a', '1')::text`)
		must(t, db, `SELECT jetbox.answer($1, jetbox.declined($2::text::json))`, id, result)
		if got := ask[string](t, db, `SELECT jetbox.job($1)::text`, id); !strings.Contains(got, `"declined" : true, "result" : `+result+`,`) {
			t.Errorf("jetbox.job returned %s, want the declined result %s", got, result)
		}
		if got := ask[string](t, db, `SELECT result FROM jetbox.early_results('worker', ARRAY[$1::uuid], false) WHERE declined`, id); got != result {
			t.Errorf("early_results returned %s, want %s", got, result)
		}

		id = ask[string](t, db, `INSERT INTO jetbox.awaited (message_id, consumer, subject, attempt, until, declined_subject)
			VALUES (jetbox.enqueue('jobs.a', '1'), 'worker', 'jobs.a', 1, now() + interval '1 hour', 'jobs.declined') RETURNING message_id::text`)
		must(t, db, `SELECT jetbox.answer($1, jetbox.declined($2::text::json))`, id, result)
		if got := ask[string](t, db, `SELECT payload::text FROM jetbox.outbox WHERE subject = 'jobs.declined' ORDER BY id DESC LIMIT 1`); got != result {
			t.Errorf("the next step has the payload %s, want %s", got, result)
		}
	}
	if !ask[bool](t, db, `SELECT is_no AND result IS NULL FROM jetbox.read_declined(jetbox.declined())`) {
		t.Error("a job that was declined without a result has one")
	}
}

func TestAnswerJob_BehavesLikeAnswer(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ('JOBS', '', true);
		SELECT jetbox.see_consumer('JOBS', 'worker');
		CREATE TABLE job (id uuid PRIMARY KEY, result json)`)
	const answer = `SELECT setval('jetbox.answer_hint', 8); SELECT jetbox.answer_job(id, 'jobs.a', result) FROM job` // the fast path needs a hint
	for before, want := range map[string]string{
		`SET LOCAL synchronous_commit = on`:                    "",
		`SET LOCAL synchronous_commit = off`:                   "",
		`UPDATE job SET result = to_json(repeat('x', 900000))`: "22023",
		answer: "JB002",
		`INSERT INTO jetbox.inbox (message_id, consumer, day, subject) SELECT id, 'worker', jetbox.inbox_day(id), 'jobs.a' FROM job`: "JB002",
		`INSERT INTO jetbox.dead_letter (message_id, consumer, subject, reason) SELECT id, 'worker', 'jobs.a', '' FROM job`:          "JB002",
	} {
		must(t, db, `DELETE FROM job; INSERT INTO job VALUES (jetbox.enqueue('jobs.a', '1'), '7')`)
		_, err := db.Exec(t.Context(), before+`; `+answer+`; UPDATE job SET result = to_json(current_setting('synchronous_commit'))`)
		durable := count(t, db, `SELECT FROM jetbox.awaited a JOIN job ON id = message_id WHERE a.result::text = '7' AND job.result::text = '"on"'`)
		if database.Code(err) != want || (durable == 1) != (want == "") {
			t.Errorf("after %s: got error %v and %d durable answers, want error code %q", before, err, durable, want)
		}
	}
}

func TestEnqueued_ListsTheFinalJobOfABatch(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `SELECT jetbox.after(ARRAY[jetbox.enqueue('jobs.member', '1')], 'jobs.final', '{}');
		CREATE TABLE listed AS SELECT string_agg(subject, ' ') FROM jetbox.enqueued()`)
	if got := ask[string](t, db, `TABLE listed`); got != "jobs.member jobs.final" {
		t.Errorf("jetbox.enqueued lists %s", got)
	}
}

func TestAnswer_CommitsSynchronouslyWhateverTheSessionsSetting(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `SELECT jetbox.enqueue('jobs.a', '1')`)
	must(t, db, `SET LOCAL synchronous_commit = off; SELECT jetbox.answer(message_id) FROM jetbox.outbox;
		CREATE TABLE setting AS SELECT current_setting('synchronous_commit')`)
	if got := ask[string](t, db, `TABLE setting`); got != "on" {
		t.Errorf("synchronous_commit = %s after an answer", got)
	}
}

func TestAnswer_WaitsForAWorkersCommitEvenIfItIsTheFirstInTheDatabase(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ('JOBS', '', true);
		SELECT jetbox.see_consumer('JOBS', 'worker');
		CREATE TABLE job AS SELECT jetbox.enqueue('jobs.a', '1') AS id`)
	worker, err := db.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = worker.Rollback(t.Context()) }() // fails after the commit
	must(t, worker, `SELECT jetbox.exclude_answers('worker', ARRAY[id], '{}') FROM job;
		INSERT INTO jetbox.inbox (message_id, consumer, day, subject) SELECT id, 'worker', jetbox.inbox_day(id), 'jobs.a' FROM job`)
	const answer = `SELECT jetbox.answer(id) FROM job`
	for _, which := range []string{"first", "second"} {
		if _, err := db.Exec(t.Context(), `SET LOCAL lock_timeout = '100ms'; `+answer); !database.IsLockTimeout(err) {
			t.Fatalf("the %s answer returned %v, want it to wait for the worker", which, err)
		}
	}
	if err := worker.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := db.Exec(t.Context(), answer); database.Code(err) != "JB002" {
		t.Errorf("the answer after the worker's commit returned %v, want JB002", err)
	}
}

func TestAfter_SaysThatBatchesCannotBeNested(t *testing.T) {
	t.Parallel()
	_, err := testenv.Database(t).Exec(t.Context(), `SELECT jetbox.after(ARRAY[jetbox.after(ARRAY[jetbox.enqueue('jobs.a', '1')], 'jobs.b')], 'jobs.c')`)
	if err == nil || !strings.Contains(err.Error(), "batches cannot be nested") {
		t.Errorf("the error is %v, want it to name the nesting", err)
	}
}
