package main

import (
	"bytes"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// cancelledJobs returns the subjects of the cancelled jobs, each followed by its key.
func cancelledJobs(t *testing.T, i installation) string {
	t.Helper()
	return one[string](t, i.db, `SELECT coalesce(string_agg(concat(o.subject, o.key), ' ' ORDER BY o.subject), '')
		FROM jetbox.outbox o, jetbox.states(ARRAY[o.message_id]) s WHERE s.state = 'cancelled'`)
}

func TestListenerRemove_LeavesTheJobsAndPrintsTheCommandThatCancelsThem(t *testing.T) {
	t.Parallel()
	i := withEvents(t)
	code, stdout, stderr := invoke(t, i.with(nil), "listener", "remove", "jobs.mail")
	if code != exitOK || stdout != "removed the listener jobs.mail for orders.placed\n" || !strings.HasPrefix(stderr, "1 job ") || cancelledJobs(t, i) != "" {
		t.Fatalf("listener remove = %d %q %q, want the listener removed and its job left", code, stdout, stderr)
	}
	if !one[bool](t, i.db, `SELECT count(*) = 1 FROM jetbox.operator_action
		WHERE action = 'remove listener' AND details = '{"subject": "jobs.mail", "patterns": ["orders.placed"]}'`) {
		t.Error("the audit log does not have the removal")
	}
	_, command, _ := strings.Cut(stderr, " cancel --yes")
	succeed(t, i.with(nil), strings.Fields("cancel --yes"+command)...)
	if got := cancelledJobs(t, i); got != "jobs.mail" {
		t.Errorf("the printed command has cancelled %q, want only the event's job", got)
	}
	if code, _, stderr := invoke(t, i.with(nil), "listener", "remove", "jobs.mail"); code != exitUsage || !strings.Contains(stderr, "there is no listener jobs.mail") {
		t.Errorf("a second removal = %d %q, want it to say that there is no such listener", code, stderr)
	}
}

func TestListenerRemove_CancelsOnlyTheListenersJobsAndOnlyOnRequest(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		args, answer, says, cancelled string
		listeners                     int
	}{
		"the answer no":            {"jobs.mail", "\n", "To cancel the jobs:", "", 3},
		"the answer yes":           {"jobs.mail", "y\n", "Cancel 1 job? [y/N]", "jobs.mail", 3},
		"all patterns":             {"jobs.search --cancel-jobs --json", "", `"unfinished_jobs":3`, "jobs.search jobs.search jobs.search", 1},
		"one pattern":              {"jobs.search --pattern users.> --cancel-jobs", "", "cancelled 1 job", "jobs.search", 3},
		"an empty pattern":         {"jobs.search --pattern= --cancel-jobs", "", "--pattern is empty", "", 4},
		"shared jobs":              {"jobs.search --pattern orders.paid", "y\n", "also listens to orders.>", "", 3},
		"shared jobs and the flag": {"jobs.search --pattern orders.paid --cancel-jobs", "", "nothing was changed", "", 4},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			i := withEvents(t)
			testenv.Exec(t, i.db, `INSERT INTO jetbox.listener VALUES ('jobs.search', 'users.>'), ('jobs.search', 'orders.paid'); SELECT jetbox.publish('users.joined', '1')`)
			var out bytes.Buffer
			run(t.Context(), strings.Fields("listener remove "+c.args),
				console{environ: i.vars.environ(), stdin: strings.NewReader(c.answer), stdout: &out, stderr: &out, terminal: true})
			cancelled, listeners := cancelledJobs(t, i), one[int](t, i.db, `SELECT count(*) FROM jetbox.listener`)
			if !strings.Contains(out.String(), c.says) || cancelled != c.cancelled || listeners != c.listeners {
				t.Errorf("it says %q, cancels %q and leaves %d listeners, want %q, %q and %d", out.String(), cancelled, listeners, c.says, c.cancelled, c.listeners)
			}
		})
	}
}

func TestListenerRemove_FailsWhileARunningProcessDeclaresTheListener(t *testing.T) {
	t.Parallel()
	i := withEvents(t)
	testenv.Exec(t, i.db, `INSERT INTO jetbox.worker_handlers (worker, consumer, subjects, program, known, fallback, listeners)
		VALUES (gen_random_uuid(), 'shop', '', 'shop', '{jobs.mail}', false, '[{"subject": "jobs.mail", "pattern": "orders.placed"}]')`)
	code, _, stderr := invoke(t, i.with(nil), "listener", "remove", "jobs.mail", "--cancel-jobs")
	if code != exitUsage || !strings.Contains(stderr, "a running process of program shop declares it") || cancelledJobs(t, i) != "" {
		t.Errorf("listener remove = %d %q, want it to fail and to cancel nothing", code, stderr)
	}
	got := strings.Join(strings.Fields(succeed(t, i.with(nil), "listener", "list")), " ")
	if !strings.Contains(got, "jobs.mail orders.placed shop a running process listens jobs.search orders.> shop no known process has its handler") {
		t.Errorf("listener list = %q, want both listeners with their states", got)
	}
}
