package main

import (
	"encoding/json"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestShow_TellsWhenAScheduledMessageIsDue(t *testing.T) {
	t.Parallel()
	i := install(t, "")
	var sent struct{ ID string }
	if err := json.Unmarshal([]byte(succeed(t, i.with(nil), "send", "--json", "--in", "1h", "jobs.a", "1")), &sent); err != nil {
		t.Fatal(err)
	}
	var moment struct {
		At         time.Time
		What, Text string
	}
	text := succeed(t, i.with(nil), "show", "--json", sent.ID)
	if err := json.Unmarshal([]byte(text), &moment); err != nil {
		t.Fatalf("show = %s, %v, want one moment", text, err)
	}
	if in := time.Until(moment.At); moment.What != "scheduled" || !strings.Contains(moment.Text, "jobs.a") || in < 55*time.Minute || in > time.Hour {
		t.Errorf("show = %+v, want the time and the subject", moment)
	}
	if got := succeed(t, i.with(nil), "show", sent.ID); !strings.Contains(got, " is scheduled\nIt is waiting for its scheduled time, in ") || !strings.Contains(got, "to run at this time on jobs.a") {
		t.Errorf("show = %s, want the time and the subject", got)
	}
}

func TestStatusAndDoctor_SayWhatHoldsThingsUp(t *testing.T) {
	t.Parallel()
	i := install(t, "")
	execute(t, i.db, `INSERT INTO jetbox.outbox (subject, payload) VALUES ('jobs.a', '1')`)
	const want = "No relay is running. 1 job is waiting"
	if got := succeed(t, i.with(nil), "status"); !strings.Contains(got, want) || !regexp.MustCompile(`Start one with: \S+ relay\n`).MatchString(got) {
		t.Errorf("status = %s, want %q and what to do", got, want)
	}
	if code, stdout, _ := invoke(t, i.with(nil), "doctor", "--json"); code == exitOK || !strings.Contains(stdout, `"check":"no_relay","found":"`+want) {
		t.Errorf("doctor = %d %s, want %q", code, stdout, want)
	}
}

func TestStatusAndShow_TellOfOrderLimitsAndSchedules(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	i := install(t, "subjects: [{subject: PREFIX.a, ordered: true, at_once: 2}]\n")
	execute(t, i.db, `SELECT jetbox.every('nightly', '@yearly', 'jobs.a', '1')`)
	url := launch(t, i.with(nil), "relay").address(t)
	testenv.Eventually(t, "readiness", func() bool { code, _ := get(t, url+"/readyz"); return code == http.StatusOK })
	testenv.Eventually(t, "the rule", func() bool { return one[int](t, i.db, `SELECT count(*) FROM jetbox.subject`) == 1 })
	testenv.Eventually(t, "the next run", func() bool { return one[bool](t, i.db, `SELECT next_at IS NOT NULL FROM jetbox.repeat`) })
	var ids []string
	for range 2 {
		var sent struct{ ID string }
		text := succeed(t, i.with(nil), "send", "--json", "--unique-key", "u", "--unique-wait", "1h", i.prefix+".b", "1")
		if err := json.Unmarshal([]byte(text), &sent); err != nil {
			t.Fatal(err)
		}
		ids = append(ids, sent.ID)
	}
	testenv.Eventually(t, "the merge", func() bool {
		return strings.Contains(succeed(t, i.with(nil), "show", ids[1]), ids[1]+" is merged into "+ids[0]+"\n")
	})
	if got := succeed(t, i.with(nil), "show", ids[0]); !strings.Contains(got, " is waiting\nIt is waiting for its scheduled time, in ") || !strings.Contains(got, "in Postgres until it may run") {
		t.Errorf("show = %s, want what it waits for", got)
	}
	for _, want := range []string{`nightly +20\d\d-.* - +on\n`, i.prefix + `\.a +in order, 2 concurrently +0 +0\n`, `others +unique keys +1 +0\n`} {
		if got := succeed(t, i.with(nil), "status"); !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("status = %s, want %s", got, want)
		}
	}
}

func TestShow_TellsWhatAMessageCameFromAndLedTo(t *testing.T) {
	t.Parallel()
	i := install(t, `worker:
  handlers:
    - {subject: PREFIX.pay, exec: [cat], then: PREFIX.ship}
    - {subject: PREFIX.ship, exec: [cat]}
`)
	launch(t, i.with(nil), "relay")
	launch(t, i.with(nil), "worker")
	var sent struct{ ID string }
	if err := json.Unmarshal([]byte(succeed(t, i.with(nil), "send", "--json", "--key", "ada", i.prefix+".pay", `{"order": 7}`)), &sent); err != nil {
		t.Fatal(err)
	}
	var next string
	testenv.Eventually(t, "the next message to be done", func() bool {
		next = one[string](t, i.db, `SELECT coalesce(min(message_id::text), '') FROM jetbox.inbox WHERE subject = $1 AND result ->> 'order' = '7'`, i.prefix+".ship")
		return next != ""
	})
	for id, want := range map[string]string{sent.ID: `led to +` + i.prefix + `.ship ` + next, next: `came from +` + i.prefix + `.pay ` + sent.ID} {
		if got := succeed(t, i.with(nil), "show", id); !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("show = %s, want %s", got, want)
		}
	}
	if got := succeed(t, i.with(nil), "show", "--json", next); !strings.Contains(got, `"other":"`+sent.ID+`"`) {
		t.Errorf("show --json = %s, want the other message", got)
	}
}

func TestShow_HasWhatTheLastRunWrote(t *testing.T) {
	t.Parallel()
	i := install(t, "")
	id := one[string](t, i.db, `INSERT INTO jetbox.outbox (subject, payload) VALUES ('jobs.a', '1') RETURNING message_id::text`)
	execute(t, i.db, `INSERT INTO jetbox.failed_attempt (message_id, consumer, attempt, error) VALUES ($1, 'worker', 1, 'exit status 1')`, id)
	execute(t, i.db, `INSERT INTO jetbox.run_log (message_id, consumer, attempt, log) VALUES ($1, 'worker', 1, E'opens the file\nno such \x1b[2J file')`, id)
	if got := succeed(t, i.with(nil), "show", id); !strings.Contains(got, ":\n    opens the file\n    no such  [2J file\n") {
		t.Errorf("show = %q, want the log of the failed run", got)
	}
	if got := succeed(t, i.with(nil), "show", id, "--json"); !strings.Contains(got, `"log":"opens the file`) {
		t.Errorf("show --json = %q, want the log of the failed run", got)
	}
}

func TestShow_LeavesTheLogWithTheRunThatFailed(t *testing.T) {
	t.Parallel()
	i := install(t, "")
	id := one[string](t, i.db, `INSERT INTO jetbox.outbox (subject, payload) VALUES ('jobs.a', '1') RETURNING message_id::text`)
	execute(t, i.db, `INSERT INTO jetbox.run_log (message_id, consumer, attempt, log) VALUES ($1, 'worker', 1, 'no such file')`, id)
	execute(t, i.db, `INSERT INTO jetbox.dead_letter (message_id, consumer, subject, reason, payload, errors)
		VALUES ($1, 'worker', 'jobs.a', 'exit status 1', '1', json_build_array(json_build_object('attempt', 1, 'error', 'exit status 1', 'at', now())))`, id)
	succeed(t, i.with(nil), "dead", "redrive", id)
	execute(t, i.db, `INSERT INTO jetbox.inbox (message_id, consumer, day, subject) VALUES ($1, 'worker', jetbox.inbox_day($1), 'jobs.a')`, id)
	for line := range strings.Lines(succeed(t, i.with(nil), "show", id, "--json")) {
		if strings.Contains(line, `"log":`) != strings.Contains(line, `"what":"failed"`) {
			t.Errorf("show --json has %s, want the log with the run that failed", line)
		}
	}
}
