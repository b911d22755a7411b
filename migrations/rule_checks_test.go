package migrations_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestRule_IsRefusedIfItWouldSwitchOffAWiderOne(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	const insert = `INSERT INTO jetbox.subject (pattern, ordered, at_once, per_second, override) VALUES `
	for _, tt := range []struct{ sql, want string }{
		{insert + `('jobs.>', false, 16, NULL, false), ('jobs.a.>', true, NULL, NULL, false), ('jobs.b.>', false, NULL, 5, false), ('jobs.c.x', false, 1, NULL, false)`, ""},
		{insert + `('jobs.a.x', false, NULL, 100, false)`, "use one rule for jobs.a.> with ordered = true, per_second = 100"},
		{insert + `('jobs.a.x', true, NULL, 100, false)`, "the order of the rule for jobs.a.>"},
		{insert + `('jobs.b.x', true, NULL, NULL, false)`, "the limits of the rule for jobs.b.>"},
		{insert + `('jobs.c.>', true, NULL, NULL, false)`, "the rule for jobs.c.x would switch off"},
		{insert + `('jobs.a.x', false, NULL, 100, true), ('jobs.b.x', true, NULL, 1, false)`, ""},
		{`UPDATE jetbox.subject SET per_second = NULL WHERE pattern = 'jobs.b.x'`, "the limits of the rule for jobs.b.>"},
		{`INSERT INTO jetbox.subject (pattern, at_once, from_file, version) VALUES ('jobs.a.configured', 5, true, 0), ('jobs.a.restored', 5, false, 7)`, ""},
		{`UPDATE jetbox.subject SET at_once = 1 WHERE at_once = 5`, ""},
	} {
		if _, err := db.Exec(t.Context(), tt.sql); (err == nil) != (tt.want == "") || !strings.Contains(fmt.Sprint(err), tt.want) {
			t.Errorf("%s: the error is %v, want %q", tt.sql, err, tt.want)
		}
	}
}

// declare stores the declaration of a worker, whose ID derives from its consumer.
func declare(t *testing.T, db *pgxpool.Pool, stream, consumer, subject string) error {
	t.Helper()
	_, err := db.Exec(t.Context(), `SELECT jetbox.declare_queue(jsonb_build_object('worker', md5($1::text || $2::text || $3::text)::uuid, 'stream', $1, 'consumer', $2, 'program', $2,
		'handled', ARRAY[$3], 'known', ARRAY[$3], 'consumers', ARRAY[$2], 'subjects', '', 'chained', '{}'::text[], 'fallback', false, 'config', $2))`, stream, consumer, subject)
	return err
}

func TestRule_HasOnlyOneConsumer(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ('EVENTS', '^events', false), ('JOBS', '^jobs', true);
		INSERT INTO jetbox.subject (pattern, ordered) VALUES ('events.order.>', true), ('jobs.a', true)`)
	for _, tt := range []struct {
		stream, consumer, subject string
		refused                   bool
	}{
		{"EVENTS", "search", "events.order.paid", false},
		{"EVENTS", "mail", "events.*.paid", true},
		{"EVENTS", "mail", "events.order.placed", false},
		{"EVENTS", "mail", "events.order.paid", true},
		{"EVENTS", "search", "events.other", false},
		{"EVENTS", "mail", "events.other", false},
		{"JOBS", "old", "jobs.a", false},
		{"JOBS", "new", "jobs.a", false},
		{"FOREIGN", "search", "events.order.paid", false},
		{"FOREIGN", "mail", "events.order.paid", false},
	} {
		if err := declare(t, db, tt.stream, tt.consumer, tt.subject); (err != nil) != tt.refused || tt.refused && database.Code(err) != "JB030" {
			t.Errorf("%+v: the error is %v", tt, err)
		}
	}
	if _, err := db.Exec(t.Context(), `INSERT INTO jetbox.subject (pattern, ordered) VALUES ('events.other', true)`); database.Code(err) != "JB030" {
		t.Errorf("a rule for a subject with two consumers returned %v", err)
	}
	must(t, db, `SELECT jetbox.withdraw_queue(worker) FROM jetbox.worker_handlers WHERE consumer = 'search'`)
	if err := declare(t, db, "EVENTS", "renamed", "events.order.paid"); err != nil {
		t.Errorf("the successor of a stopped consumer is refused: %v", err)
	}
}

func TestKeylessLine_IsSharedByASubjectsNewJobs(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.subject (pattern, ordered, keyless_after) VALUES ('jobs.>', true, 10)`)
	for id, want := range map[int]string{11: " jobs.a", 10: ""} {
		if got := ask[string](t, db, `SELECT jetbox.keyless_line('jobs.>', $1, 'jobs.a')`, id); got != want {
			t.Errorf("the line of job %d is %q, want %q", id, got, want)
		}
	}
}

func TestKeylessRun_IsOnlyTheRunOfAScheduleWithoutAKey(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `SELECT jetbox.every('a', '@daily', 'jobs.a', '1')`)
	const periodic = `jetbox.scheduled_at(NULL, now())`
	for args, want := range map[string]bool{
		`'jobs.a', NULL, ` + periodic:                       true,
		`'jobs.a', NULL, NULL`:                              false,
		`'jobs.a', 'k', ` + periodic:                        false,
		`'jobs.b', NULL, ` + periodic:                       false, // a run has forwarded its headers
		`'jobs.a', NULL, jetbox.with_due_time(NULL, now())`: false,
	} {
		if got := ask[bool](t, db, `SELECT jetbox.is_keyless_run(`+args+`)`); got != want {
			t.Errorf("is_keyless_run(%s) = %t", args, got)
		}
	}
}

func TestLimitForAllJobs_DoesNotCountJobsThatWaitForAnAnswer(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		pattern, line string
		counts        bool
	}{{"jobs.>", "", false}, {"jobs.>", "key", false}, {"*.>", "", false}, {"jobs.*", "", true}} {
		db := testenv.Database(t)
		must(t, db, `INSERT INTO jetbox.relay_stream (name, takes, queue, accepts) VALUES ('JOBS', '^jobs', true, '{jobs.>}')`)
		must(t, db, `INSERT INTO jetbox.subject (pattern, at_once, fair) VALUES ($1, 1, $2 <> '')`, tt.pattern, tt.line)
		backlog(t, db, 2, tt.pattern, tt.line, "key")
		settle(t, db)
		must(t, db, `SELECT jetbox.await_answers('w', ARRAY[message_id], ARRAY[subject], ARRAY[key], '{NULL}', '{1}', '{NULL}', '{""}', '{1}', '{0}', '{1h}', '{""}', '{NULL}')
			FROM jetbox.waiting WHERE turn_at IS NOT NULL`)
		settle(t, db)
		if n := count(t, db, hasTurnSQL); (n == 1) != tt.counts {
			t.Errorf("%+v: %d jobs have a turn", tt, n)
		}
		must(t, db, `SELECT jetbox.end_waits()`)
		if n := count(t, db, `SELECT FROM jetbox.waiting WHERE pattern = '`+tt.pattern+`'`); n != 2 {
			t.Errorf("%+v: after a timeout, the rule has %d of the 2 jobs", tt, n)
		}
	}
}
