package main

import (
	"os"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestPriority_IsSentAndShown(t *testing.T) {
	t.Parallel()
	i := install(t, "")
	succeed(t, i.with(nil), "send", i.prefix+".plain", "1", "--header", "Job-Priority=high")
	if list := succeed(t, i.with(nil), "list"); strings.Contains(list, "PRIORITY") {
		t.Errorf("no job has a valid priority, but the list has a column for it:\n%s", list)
	}
	for _, in := range []string{"0s", "1h"} {
		sent := succeed(t, i.with(nil), "send", i.prefix+".a", "1", "--priority=-37", "--in", in, "--json")
		wantAll(t, "send", sent, `"priority":-37`)
	}
	id := one[string](t, i.db, `SELECT message_id::text FROM jetbox.scheduled`)
	wantAll(t, "show", succeed(t, i.with(nil), "show", id), "priority -37")
	wantAll(t, "show --json", succeed(t, i.with(nil), "show", id, "--json"), `"priority":-37`)
	wantAll(t, "list", succeed(t, i.with(nil), "list"), "PRIORITY", " -37 ")
	if list := succeed(t, i.with(nil), "list", "--json"); strings.Count(list, `"priority":-37`) != 2 {
		t.Errorf("want two jobs with their priority:\n%s", list)
	}
	if code, _, stderr := invoke(t, i.with(nil), "send", i.prefix+".a", "1", "--priority=101"); code == exitOK || !strings.Contains(stderr, "-100 to 100") {
		t.Errorf("send --priority=101 = %d %q, want a refusal", code, stderr)
	}
}

func TestPriority_WithoutALimitIsReportedUntilOneIsAdded(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	i := install(t, `subjects: [{subject: PREFIX.limited, at_once: 1}, {subject: PREFIX.ordered, ordered: true}]
schedules: [{name: often, cron: "@every 1s", subject: PREFIX.plain, priority: 7, overlap: queue}]
worker: {handlers: [{subject: PREFIX.*, exec: ['true']}]}`)
	one[int](t, i.db, `WITH sent AS (INSERT INTO jetbox.outbox (subject, payload, headers) SELECT $1 || s, '1', json_build_object('Job-Priority', p)
		FROM (VALUES ('.limited', '5'), ('.ordered', '-5'), ('.zero', '0'), ('.invalid', '101')) v (s, p)) SELECT 1`, i.prefix)
	launch(t, i.with(vars{"PATH": os.Getenv("PATH")}), "worker")
	relay := launch(t, i.with(nil), "relay")
	const seenSQL = `SELECT coalesce(max(seen_at)::text, '') FROM jetbox.prioritized_subject WHERE subject LIKE '%.plain'`
	seen := ""
	for range 2 { // the second report must not be logged
		before := seen
		testenv.Eventually(t, "a report", func() bool { seen = one[string](t, i.db, seenSQL); return seen != before })
	}
	relay.stop()
	fixes := []string{"- {subject: " + i.prefix + ".plain, at_once: 16}", "at_once: 16 to the rule for " + i.prefix + ".ordered"}
	_, status, _ := invoke(t, i.with(nil), "status")
	for name, text := range map[string]string{"status": status, "the log": relay.stderr.String()} {
		wantAll(t, name, text, fixes...)
		if n := strings.Count(text, "at_once: 16"); n != len(fixes) {
			t.Errorf("%s has %d warnings, want %d:\n%s", name, n, len(fixes), text)
		}
	}
	one[int](t, i.db, `WITH added AS (INSERT INTO jetbox.subject (pattern, per_second) VALUES ($1 || '.plain', 5)) SELECT 1`, i.prefix)
	if _, status, _ = invoke(t, i.with(nil), "status"); strings.Contains(status, fixes[0]) || !strings.Contains(status, fixes[1]) {
		t.Errorf("want only the warning for the subject that still has no limit:\n%s", status)
	}
}

func TestPriority_SurvivesARetryARedriveAndANextStep(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	i := install(t, `subjects: [{subject: PREFIX.*, at_once: 1}]
worker: {handlers: [{subject: PREFIX.a, sql: public.work, max_attempts: 2, retry_delay: 10ms, then: PREFIX.b}, {subject: PREFIX.b, sql: public.work}]}`)
	if _, err := i.db.Exec(t.Context(), `CREATE SEQUENCE tries; CREATE FUNCTION work(m jetbox.message) RETURNS json LANGUAGE plpgsql AS $$
		BEGIN IF nextval('tries') < 3 THEN RAISE 'not yet'; END IF; RETURN '{}'; END $$`); err != nil {
		t.Fatal(err)
	}
	succeed(t, i.with(nil), "send", i.prefix+".a", "1", "--priority=9")
	launch(t, i.with(nil), "relay")
	launch(t, i.with(nil), "worker")
	testenv.Eventually(t, "a dead letter", func() bool { return one[bool](t, i.db, `SELECT EXISTS (TABLE jetbox.dead_letter)`) })
	succeed(t, i.with(nil), "dead", "redrive", one[string](t, i.db, `SELECT message_id::text FROM jetbox.dead_letter`))
	testenv.Eventually(t, "the next step", func() bool {
		return one[bool](t, i.db, `SELECT EXISTS (SELECT FROM jetbox.inbox WHERE subject LIKE '%.b')`)
	})
	if got := one[string](t, i.db, `SELECT string_agg(DISTINCT jetbox.priority(headers)::text, ' ') FROM jetbox.outbox`); got != "9" {
		t.Errorf("the copies of the jobs have the priorities %s, want only 9", got)
	}
}
