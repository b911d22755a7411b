package main

import (
	"bytes"
	"context"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// withOrders returns an installation with five jobs, for orders 1 to 5. The jobs for orders 1, 3 and 5 have the key "odd".
func withOrders(t *testing.T) installation {
	t.Helper()
	i := install(t, "")
	execute(t, i.db, `INSERT INTO jetbox.outbox (subject, key, payload)
		SELECT 'jobs.a', CASE n % 2 WHEN 1 THEN 'odd' END, json_build_object('order', n) FROM generate_series(1, 5) n`)
	return i
}

func TestList_PagesThroughTheMatchesWithThePrintedCursor(t *testing.T) {
	t.Parallel()
	i := withOrders(t)
	code, first, hint := invoke(t, i.with(nil), "list", "--key", "odd", "--since", "1h", "--limit", "2", "--json")
	cursor := regexp.MustCompile(`--cursor (\S+)`).FindStringSubmatch(hint)
	if code != exitOK || strings.Count(first, `"status":"waiting"`) != 2 || cursor == nil {
		t.Fatalf("list = %d %q %q, want two jobs and a cursor", code, first, hint)
	}
	_, second, hint := invoke(t, i.with(nil), "list", "--key", "odd", "--cursor", cursor[1], "--json")
	if strings.Count(second, "\n") != 1 || strings.Contains(first, second) || hint != "" {
		t.Errorf("the second page = %q %q, want the third job and no cursor", second, hint)
	}
	if got := succeed(t, i.with(nil), "list", "--payload", "order=4"); strings.Count(got, "jobs.a") != 1 {
		t.Errorf("list --payload = %q, want one job", got)
	}
}

func TestCancel_ChangesNothingUntilItIsConfirmed(t *testing.T) {
	t.Parallel()
	i := withOrders(t)
	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"--key", "odd"}, "would cancel 3 messages and needs confirmation: add --yes"},
		{[]string{"--subject", "jobs.a", "--key", "", "--yes"}, "--key is empty"},
		{[]string{"--subject", "jobs.a", "--until", "0001-01-01T00:00:00Z", "--yes"}, "--until is the zero time"},
		{[]string{"--yes"}, "specify message IDs, a filter"},
		{[]string{"--status", "done", "--yes"}, "have already ended"},
	} {
		if code, _, stderr := invoke(t, i.with(nil), append([]string{"cancel"}, c.args...)...); code != exitUsage || !strings.Contains(stderr, c.want) {
			t.Errorf("cancel %q = %d %q, want %q", c.args, code, stderr, c.want)
		}
	}
	answer := func(line string) string {
		var out bytes.Buffer
		run(t.Context(), []string{"cancel", "--key", "odd"},
			console{environ: []string{"DATABASE_URL=" + i.with(nil)["DATABASE_URL"]}, stdin: strings.NewReader(line), stdout: &out, stderr: &out, terminal: true})
		return out.String()
	}
	if got := answer("\n"); !strings.Contains(got, "This will cancel 3 messages") || !strings.Contains(got, "nothing was changed") {
		t.Errorf("cancel without an answer = %q", got)
	}
	if got := answer("y\n"); !strings.Contains(got, "cancelled 3 messages") {
		t.Errorf("cancel with the answer y = %q", got)
	}
	if got := succeed(t, i.with(nil), "cancel", "--all", "--dry-run"); got != "would cancel 2 messages\n" {
		t.Errorf("cancel --all --dry-run = %q, want the two other jobs", got)
	}
	id := strings.Fields(strings.Split(succeed(t, i.with(nil), "list", "--status", "cancelled"), "\n")[1])[0]
	if got := succeed(t, i.with(nil), "show", id); strings.Count(got, "together with other messages") != 1 {
		t.Errorf("show = %q, want the cancellation once", got)
	}
}

func TestCancel_StopsAndEndsItsPauseWhenItIsInterrupted(t *testing.T) {
	t.Parallel()
	i := withOrders(t)
	lock, err := i.db.Begin(t.Context())
	if err == nil {
		defer lock.Rollback(t.Context()) //nolint:errcheck // it only holds a lock
		_, err = lock.Exec(t.Context(), `LOCK jetbox.operator_action IN SHARE MODE`)
	}
	if err != nil {
		t.Fatal(err)
	}
	ctx, interrupt := context.WithCancel(t.Context())
	var out bytes.Buffer
	var command sync.WaitGroup
	var code int
	command.Go(func() {
		code = run(ctx, []string{"cancel", "--key", "odd", "--yes"}, console{environ: []string{"DATABASE_URL=" + i.with(nil)["DATABASE_URL"]}, stdout: &out, stderr: &out})
	})
	pauses := func() int {
		list, err := holdups.ReadSubjectPauses(t.Context(), i.db)
		if err != nil {
			t.Error(err)
		}
		return len(list)
	}
	testenv.Eventually(t, "the pause", func() bool { return pauses() == 1 })
	interrupt()
	command.Wait()
	if got := succeed(t, i.with(nil), "cancel", "--key", "odd", "--dry-run"); code == exitOK || pauses() > 0 || got != "would cancel 3 messages\n" {
		t.Errorf("the interrupted command = %d %q, and left %d pauses; afterwards: %s", code, &out, pauses(), got)
	}
}

func TestResumeSubject_EndsThePauseOfAKilledCancellation(t *testing.T) {
	t.Parallel()
	i := withOrders(t)
	execute(t, i.db, `SELECT jetbox.set_subject_pause('>', '', 'a killed command', '.', '5 minutes', 'ada')`)
	if _, got, _ := invoke(t, i.with(nil), "status"); !strings.Contains(got, "was killed") || !strings.Contains(got, "resume subject '>'") {
		t.Errorf("status = %q, want the pause and the command that ends it", got)
	}
	succeed(t, i.with(nil), "resume", "subject", ">")
	if _, got, _ := invoke(t, i.with(nil), "status"); strings.Contains(got, "is paused") {
		t.Errorf("status = %q, want no pause", got)
	}
}

func TestStatus_DoesNotPresentAnOperatorsPauseAsThatOfACancellation(t *testing.T) {
	t.Parallel()
	i := withOrders(t)
	succeed(t, i.with(nil), "pause", "subject", "jobs.a")
	execute(t, i.db, `SELECT jetbox.set_subject_pause('jobs.a', '', 'a killed command', '.', '5 minutes', 'ada')`)
	if _, got, _ := invoke(t, i.with(nil), "status"); strings.Contains(got, "was killed") || strings.Count(got, "resume subject") != 1 {
		t.Errorf("status = %q, want only the operator's pause", got)
	}
}

func TestDead_TakesTheSameFilter(t *testing.T) {
	t.Parallel()
	i := withOrders(t)
	execute(t, i.db, `INSERT INTO jetbox.dead_letter (message_id, consumer, subject, key, payload, reason)
		SELECT message_id, 'w', subject, key, payload, 'no stock' FROM jetbox.outbox`)
	for filter, want := range map[string]int{"--key odd": 3, "--payload order=2": 1, "--until 1h": 0, "--since 1h --error stock --subject jobs.*": 5} {
		for _, command := range []string{"dead list --each", "list --status dead"} {
			if got := succeed(t, i.with(nil), strings.Fields(command+" --json "+filter)...); strings.Count(got, "\n") != want {
				t.Errorf("%s %s = %q, want %d jobs", command, filter, got, want)
			}
		}
	}
}

func TestResumeSubject_NamesThePausesThatRemain(t *testing.T) {
	t.Parallel()
	i := install(t, "")
	succeed(t, i.with(nil), "pause", "subject", "jobs.>", "--for", "2h")
	succeed(t, i.with(nil), "pause", "subject", "jobs.a", "--key", "a b")
	if got := succeed(t, i.with(nil), "status"); !strings.Contains(got, "resume subject jobs.a --key='a b'") {
		t.Errorf("status = %q, want the command that ends the pause", got)
	}
	if code, _, stderr := invoke(t, i.with(nil), "resume", "subject", "jobs.a"); code != exitUsage || !strings.Contains(stderr, "resume subject 'jobs.>'") {
		t.Errorf("resume of a pause that does not exist = %d %q, want the pauses that do", code, stderr)
	}
	if code, _, stderr := invoke(t, i.with(nil), "resume", "subject", "jobs.a", "--key", "a b"); code != exitOK || !strings.Contains(stderr, "jobs.> is still paused") {
		t.Errorf("resume = %d %q, want a warning about the wider pause", code, stderr)
	}
}
