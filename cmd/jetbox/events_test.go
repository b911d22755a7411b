package main

import (
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

const placedID = "5e1f0000-0000-4000-8000-000000000001"

// withEvents returns an installation in which the event placedID has created jobs on jobs.mail and jobs.search, and an event on
// orders.paid has created one on jobs.search. Two more jobs on jobs.mail do not belong to an event: one was enqueued directly, and one has
// inherited an event's headers, as a next step does. The commands run as jetbox_operator, which may not read headers.
func withEvents(t *testing.T) installation {
	t.Helper()
	i := install(t, "")
	testenv.Exec(t, i.db, `
		INSERT INTO jetbox.listener (subject, pattern, program) VALUES ('jobs.mail', 'orders.placed', 'shop'), ('jobs.search', 'orders.>', 'shop');
		SELECT jetbox.publish('orders.placed', '"secret"', headers => '{"Token": "secret"}', message_id => '`+placedID+`');
		SELECT jetbox.publish('orders.paid', '"secret"');
		SELECT jetbox.enqueue('jobs.mail', '1', key => 'direct');
		INSERT INTO jetbox.outbox (subject, key, headers, payload, came_from) SELECT 'jobs.mail', 'step', headers, '1', message_id FROM jetbox.outbox ORDER BY id LIMIT 1`)
	i.vars["DATABASE_URL"] += "&role=jetbox_operator"
	return i
}

func TestList_FindsTheJobsOfAnEventByItsIDOrSubject(t *testing.T) {
	t.Parallel()
	i := withEvents(t)
	for event, want := range map[string]int{placedID: 2, strings.ToUpper(placedID): 2, "orders.placed": 2, "orders.>": 3, "orders": 0, "jobs.mail": 0, placedID[:35] + "2": 0} {
		if got := succeed(t, i.with(nil), "list", "--json", "--event", event); strings.Count(got, `"state":"waiting"`) != want || strings.Contains(got, "secret") {
			t.Errorf("list --event %s = %q, want %d jobs without payloads", event, got, want)
		}
	}
	for _, event := range []string{"", "orders..placed"} {
		if code, _, stderr := invoke(t, i.with(nil), "cancel", "--yes", "--subject", "jobs.>", "--event", event); code != exitUsage {
			t.Errorf("cancel --event %q = %d %q, want it to be refused", event, code, stderr)
		}
	}
}

func TestShow_LeadsFromAnEventToItsJobsAndBack(t *testing.T) {
	t.Parallel()
	i := withEvents(t)
	mail := one[string](t, i.db, `SELECT jetbox.event_job_id($1, 'orders.placed', 'jobs.mail')::text`, placedID)
	search := one[string](t, i.db, `SELECT jetbox.event_job_id($1, 'orders.placed', 'jobs.search')::text`, placedID)
	succeed(t, i.with(nil), "cancel", mail)
	for id, want := range map[string][]string{
		placedID: {"is an event on orders.placed", mail + " jobs.mail cancelled", search + " jobs.search waiting"},
		mail:     {"from event orders.placed " + placedID, "same event jobs.search " + search + ", waiting"},
	} {
		got := strings.Join(strings.Fields(succeed(t, i.with(nil), "show", id)), " ")
		for _, text := range want {
			if !strings.Contains(got, text) || strings.Contains(got, "secret") {
				t.Errorf("show %s = %q, want %q and no other header", id, got, text)
			}
		}
	}
}

func TestEventFilter_RestrictsEveryCommandThatChangesJobs(t *testing.T) {
	t.Parallel()
	const (
		failing = `INSERT INTO jetbox.failed_attempt (message_id, consumer, attempt, error, retry_at)
			SELECT message_id, 'worker', 1, 'timeout', now() + interval '1 hour' FROM jetbox.outbox`
		// The outbox has dropped its rows, and the last dead letter has headers that Postgres cannot parse.
		dead = `INSERT INTO jetbox.dead_letter (message_id, consumer, subject, headers, payload, reason)
			SELECT message_id, 'worker', subject, headers, payload, 'failed' FROM jetbox.outbox
			UNION ALL SELECT jetbox.uuidv7(), 'worker', 'jobs.mail', '{"Event-Id": "\u0000", "Event-Subject": "orders.placed"}', '1', 'failed';
			TRUNCATE jetbox.outbox`
	)
	for setUp, commands := range map[string][]string{failing: {"cancel", "retry"}, dead: {"dead redrive", "dead discard"}} {
		i := withEvents(t)
		testenv.Exec(t, i.db, setUp)
		for _, event := range []string{placedID, "orders.placed"} {
			for _, command := range commands {
				if got := succeed(t, i.with(nil), append(strings.Fields(command), "--dry-run", "--event", event)...); !strings.Contains(got, " 2 ") {
					t.Errorf("%s --event %s = %q, want two jobs", command, event, got)
				}
			}
			if got := succeed(t, i.with(nil), "list", "--event", event); strings.Count(got, " jobs.") != 2 {
				t.Errorf("list --event %s = %q, want two jobs", event, got)
			}
		}
	}
}
