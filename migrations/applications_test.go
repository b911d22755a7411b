package migrations_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func textIn(t *testing.T, tx pgx.Tx, sql string, args ...any) (text string) {
	t.Helper()
	if err := tx.QueryRow(t.Context(), `SELECT coalesce((`+sql+`)::text, '')`, args...).Scan(&text); err != nil {
		t.Fatal(err)
	}
	return text
}

func TestEnqueueMany_ReturnsTheIDsInOrderAndKeepsEachJobsOptions(t *testing.T) {
	t.Parallel()
	tx := open(t, testenv.Database(t), pgx.ReadCommitted, `SET LOCAL ROLE jetbox_producer`)
	const own = `{"subject": "jobs.c", "payload_text": "3", "message_id": "11111111-1111-4111-8111-111111111111"}`
	ids := textIn(t, tx, `SELECT array_agg(id) FROM jetbox.enqueue_many($1::text::json) id`, `[
		{"subject": "jobs.a", "payload_text": "1", "run_at": "2999-01-01", "unique_key": "u"},
		{"subject": "jobs.b", "payload_text": "\"\\u0000\"", "key": "k", "headers": {"Tenant": "t"}, "unique_key": "v", "wait": "1s"}, `+own+`, `+own+`]`)
	got := textIn(t, tx, `SELECT string_agg(concat_ws(' ', subject, payload, key, unique_key, extract(year FROM run_at), (SELECT json_object_keys(headers))), ', '
		ORDER BY array_position($1::text::uuid[], message_id)) FROM jetbox.enqueued_jobs()`, ids)
	if want := `jobs.a 1 u 2999, jobs.b "\u0000" k v Tenant, jobs.c 3 Scheduled-At`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestEnqueueMany_NamesTheInvalidJobWithoutItsPayload(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	for _, field := range []string{`"key": " "`, `"key": "\u0000"`, `"message_id": "7"`, `"run_at": "infinity"`, `"wait": "1s"`, `"subject": null`, `"runAt": 1`, `"payload_text": "private"`} {
		_, err := db.Exec(t.Context(), `SELECT jetbox.enqueue_many($1::text::json)`,
			`[{"subject": "jobs.a", "payload_text": "1"}, {"subject": "jobs.a", "payload_text": "\"private\"", `+field+`}]`)
		if text := fmt.Sprintf("%#v", err); database.Code(err) != "23514" || !strings.Contains(text, "job at index 1") || strings.Contains(text, "private") {
			t.Errorf("%s: got %s", field, text)
		}
	}
	if n := count(t, db, `SELECT FROM jetbox.outbox`); n != 0 {
		t.Errorf("%d jobs were enqueued, want none", n)
	}
}

func TestJob_KeepsTheSubjectOfACancelledScheduledJob(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	testenv.Exec(t, db, `SELECT jetbox.cancel(jetbox.schedule('jobs.a', '1', now() + '1 hour'))`)
	if count(t, db, `SELECT FROM jetbox.operator_action a, jetbox.job(a.message_id) j WHERE j ->> 'state' = 'cancelled' AND j ->> 'subject' = 'jobs.a'`) != 1 {
		t.Error("the job is not reported as a cancelled job of jobs.a")
	}
}

func TestCancel_TakesEffectOnlyIfItsTransactionCommits(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	for _, send := range []string{`enqueue('jobs.a', '1')`, `schedule('jobs.a', '1', now() + '1 year')`, `after('{}', 'jobs.a')`} {
		id := ask[string](t, db, `SELECT jetbox.`+send)
		for _, commits := range []bool{false, true} {
			tx := open(t, db, pgx.RepeatableRead, `SET LOCAL ROLE jetbox_producer`)
			own := textIn(t, tx, `SELECT jetbox.`+send)
			if got := textIn(t, tx, `SELECT concat(jetbox.cancel($1), jetbox.cancel($1), jetbox.cancel($2), jetbox.cancel(gen_random_uuid()))`, id, own); got != "tftf" {
				t.Errorf("%s: the results are %s, want tftf", send, got)
			}
			if left := textIn(t, tx, `SELECT count(*) FROM jetbox.enqueued_jobs()`); left != "0" {
				t.Errorf("%s: a test would run %s cancelled jobs", send, left)
			}
			end := tx.Rollback
			if commits {
				end = tx.Commit
			}
			if err := end(t.Context()); err != nil {
				t.Fatal(err)
			}
			if state := ask[string](t, db, `SELECT jetbox.job($1) ->> 'state'`, id); (state == "cancelled") != commits {
				t.Errorf("%s: the job is %s, and committed = %t", send, state, commits)
			}
		}
	}
}

func TestJob_IsDoneAndCannotBeCancelledOnceItsAnswerIsCommitted(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	id := ask[string](t, db, `SELECT jetbox.enqueue('jobs.a', '1')`)
	must(t, db, `SELECT jetbox.answer($1, jetbox.declined('7'))`, id)
	tx := open(t, db, pgx.ReadCommitted, `SET LOCAL ROLE jetbox_api`)
	got := textIn(t, tx, `SELECT concat_ws(' ', jetbox.cancel($1), j ->> 'state', j -> 'declined', j -> 'result', j -> 'errors',
		(j ->> 'enqueued_at')::timestamptz < (j ->> 'finished_at')::timestamptz) FROM jetbox.job($1) j`, id)
	if want := "f done true 7 [] t"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if _, err := tx.Exec(t.Context(), `SET LOCAL ROLE jetbox_producer; SELECT jetbox.job(NULL)`); database.Code(err) != "42501" {
		t.Errorf("a producer gets %v, want no access to results", err)
	}
}

// invalidCallsSQL builds calls of every SECURITY DEFINER function that a role without access to payloads may execute. The first argument
// refers to the stored job $1 if it can, and one argument at a time is NULL.
const invalidCallsSQL = `
SELECT ARRAY (SELECT format('SELECT %s(%s)', p.oid::regproc, string_agg(format('%L::%s', CASE WHEN a.n <> missing THEN CASE a.type::regtype::text
		WHEN 'uuid' THEN $1::text WHEN 'uuid[]' THEN '{' || $1 || '}' WHEN 'text' THEN 'stored' WHEN 'timestamp with time zone' THEN 'infinity' END END, a.type::regtype), ', ' ORDER BY a.n))
	FROM pg_proc p, generate_series(0, p.pronargs) missing, unnest(p.proargtypes) WITH ORDINALITY AS a (type, n)
	WHERE p.prosecdef AND p.pronamespace = 'jetbox'::regnamespace
		AND EXISTS (SELECT FROM unnest('{jetbox_producer,jetbox_consumer,jetbox_api,jetbox_operator}'::text[]) r WHERE has_function_privilege(r, p.oid, 'EXECUTE'))
	GROUP BY p.oid, missing)`

func TestSecurityDefinerFunctions_QuoteNoStoredRowInTheirErrors(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := testenv.Database(t)
	id := ask[string](t, db, `SELECT jetbox.schedule('jobs.a', to_json(repeat('private', 150000)), now() + '1 day', headers => '{"Tenant": "private"}')`)
	must(t, db, `SELECT jetbox.every('stored', '@daily', 'jobs.a', '"private"')`)
	must(t, db, `INSERT INTO jetbox.awaited (message_id, consumer, subject, attempt, until, payload) VALUES ($1, 'stored', 'jobs.a', 1, now(), '"private"')`, id)
	calls := ask[[]string](t, db, invalidCallsSQL, id)
	if len(calls) < 100 {
		t.Fatalf("there are only %d calls", len(calls))
	}
	for _, call := range calls {
		tx := open(t, db, pgx.ReadCommitted, `SELECT`)
		_, err := tx.Exec(t.Context(), call)
		if e, ok := errors.AsType[*pgconn.PgError](err); ok && strings.Contains(e.Message+e.Detail+e.Where, "private") {
			t.Errorf("%s: %s: %s", call, e.Message, e.Detail)
		}
		if err := tx.Rollback(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}
