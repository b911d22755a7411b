package holdups_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/deadletter"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestFind_SaysWhatMendsAnError(t *testing.T) {
	t.Parallel()
	for err, want := range map[string]string{
		"http billing.example: answered 401 Unauthorized": "Renew the credentials that the worker sends to billing.example.",
		"http billing.example: answered 301 Moved Permanently: only redirects to the same host are followed, so configure the final URL, which is on https://pay.example": "Change the URL in jetbox.yaml to the new " +
			"address on https://pay.example",
		"http billing.example: answered 404 Not Found":                                                    "Check that the path in jetbox.yaml still exists on billing.example",
		"http billing.example: answered 429 Too Many Requests":                                            "set per_second for the subject",
		"exec /opt/thumb: fork/exec /opt/thumb: permission denied":                                        "Make /opt/thumb executable",
		"exec /opt/thumb: exit status 1: write /tmp/x: no space left on device":                           "Free up disk space on the worker's machine.",
		"ERROR: canceling statement due to statement timeout (SQLSTATE 57014)":                            "Raise statement_timeout",
		"ERROR: temporary file size exceeds temp_file_limit (1024kB) (SQLSTATE 53400)":                    "Raise temp_file_limit",
		`ERROR: nextval: reached maximum value of sequence "orders_id_seq" (2147483647) (SQLSTATE 2200H)`: "Change sequence orders_id_seq and its column to bigint",
		"ERROR: permission denied for table orders (SQLSTATE 42501)":                                      "Grant the worker's role privileges on table orders.",
		"no handler for subject jobs.a":                                                                   "Add a handler for jobs.a to jetbox.yaml and restart",
		"no declared stream takes this subject: declare one in jetbox.yaml":                               "Add the subject to a stream in jetbox.yaml",
		"connect to Postgres: ValidateConnect failed: timeout: context deadline exceeded":                 "increase its pool size",
		"no such customer": "Fix the cause.",
	} {
		f := holdups.Facts{At: time.Now(), Failing: []holdups.Failing{{Consumer: "worker", Subjects: []string{"jobs.a"}, Error: err, Newest: err, Messages: 3}}}
		f.Outbox.Leader = "somebody" // otherwise a missing relay would be reported too
		if got := holdups.Find(f); len(got) != 1 || !strings.Contains(got[0].Next, want) {
			t.Errorf("%s: %+v, want %q", err, got, want)
		}
	}
}

func TestFind_TellsARefusedLoginFromANATSThatIsAway(t *testing.T) {
	t.Parallel()
	f := holdups.Facts{NATS: "connect to NATS at nats://nats: nats: Authorization Violation"}
	f.Outbox.Leader = "somebody"
	if got := holdups.Find(f); len(got) != 1 || got[0].What != "NATS rejected the credentials." || !strings.Contains(got[0].Next, "NATS_CREDS") {
		t.Errorf("%+v, want what gives a login", got)
	}
}

func TestFind_NamesTheCauseOfARefusal(t *testing.T) {
	t.Parallel()
	const refusal = "http billing.example: answered 429 Too Many Requests"
	for want, change := range map[string]func(*holdups.Facts, *holdups.Failing){
		"under the subject's rate limit":       func(*holdups.Facts, *holdups.Failing) {},
		"80 messages were deferred because of": func(*holdups.Facts, *holdups.Failing) {},
		"busy for key “acme”.":                 func(_ *holdups.Facts, g *holdups.Failing) { g.Keys, g.Done.Messages = []string{"acme"}, 10 },
		"jobs.* is ordered":                    func(f *holdups.Facts, g *holdups.Failing) { f.Subjects[0].Ordered, g.Messages = true, 70 },
		"working again": func(f *holdups.Facts, g *holdups.Failing) {
			g.Keys, g.Done.Messages, g.Until = []string{"acme"}, 10, new(f.At.Add(-time.Minute))
		},
		"retried after the pause of their subject": func(f *holdups.Facts, _ *holdups.Failing) {
			f.SubjectPauses = []holdups.SubjectPause{{Pattern: "jobs.>"}}
		},
	} {
		f := holdups.Facts{At: time.Now(), Subjects: []holdups.SubjectStatus{{Waiting: 80, LimitedFor: time.Minute}}}
		f.Outbox.Leader, f.Subjects[0].Pattern, f.Subjects[0].PerSecond = "somebody", "jobs.*", 5
		f.Failing = []holdups.Failing{{Subjects: []string{"jobs.a"}, Error: refusal, Newest: refusal, Messages: 80, Waits: true}}
		change(&f, &f.Failing[0])
		var got string
		for _, h := range holdups.Find(f) {
			got += h.What + " " + h.Why + " " + h.Next + "\n"
		}
		if !strings.Contains(got, want) || strings.Contains(got, "Raise the limit") || strings.Contains(got, "set per_second") {
			t.Errorf("got %q, want %q and no advice to raise or set a limit", got, want)
		}
	}
}

func TestFind_ReportsAFailingSubjectBesideOneThatHasRecoveredFromTheSameError(t *testing.T) {
	t.Parallel()
	const outage = "http billing.example: answered 503 Service Unavailable"
	f := holdups.Facts{At: time.Now()}
	f.Outbox.Leader = "relay-1"
	for _, subject := range []string{"jobs.a", "jobs.b", "jobs.c"} {
		f.Failing = append(f.Failing, holdups.Failing{Subjects: []string{subject}, Error: "billing.example", Newest: outage, Messages: 50})
	}
	f.Failing[0].Done.Messages = 3
	got := holdups.Find(f)
	if len(got) != 2 || !strings.HasPrefix(got[0].Why, "100 messages on jobs.b and jobs.c") || got[1].Subject != "jobs.a" || got[1].What != "jobs.a is working again." ||
		!strings.HasSuffix(got[1].Command, " --subject jobs.a") {
		t.Errorf("got %+v, want one problem for jobs.b and jobs.c, and the recovery of jobs.a", got)
	}
	f.Failing[1].Done.Messages = 3
	if got := holdups.Find(f); len(got) != 3 || !strings.HasSuffix(got[1].Command, " --subject jobs.b") {
		t.Errorf("got %+v, want a command for each recovered subject", got)
	}
}

func TestFind_AdvisesAddingALimitToTheExistingRule(t *testing.T) {
	t.Parallel()
	const refusal = "http billing.example: answered 429 Too Many Requests"
	f := holdups.Facts{At: time.Now(), Subjects: make([]holdups.SubjectStatus, 1)}
	f.Outbox.Leader, f.Subjects[0].Pattern = "somebody", "jobs.>"
	f.Failing = []holdups.Failing{{Subjects: []string{"jobs.a"}, Error: refusal, Newest: refusal, Messages: 80, Waits: true}}
	if got := holdups.Find(f); len(got) != 1 || !strings.Contains(got[0].Next, "add per_second to the rule for jobs.>") {
		t.Errorf("%+v, want advice that keeps the subject under its rule", got)
	}
}

func TestFind_BlamesAnUncommittedRuleInsteadOfItsLimit(t *testing.T) {
	t.Parallel()
	f := holdups.Facts{Subjects: []holdups.SubjectStatus{{Waiting: 3, LimitedFor: time.Minute}}, Transactions: []holdups.Transaction{{Table: "subject"}}}
	f.Outbox.Leader = "somebody"
	if got := holdups.Find(f); len(got) != 1 || got[0].Check != holdups.OldTransaction {
		t.Errorf("%+v, want only the transaction", got)
	}
}

func TestFind_ReportsAFewJobsBehindCallsThatOccupyEverySlot(t *testing.T) {
	t.Parallel()
	for _, asks := range []bool{false, true} {
		f := holdups.Facts{Busy: []string{"w"}, Overdue: []holdups.Overdue{{Consumer: "w", Subject: "jobs.hung", Messages: 32, Age: 2 * time.Minute, Idle: true}}}
		f.Outbox.Leader = "somebody"
		f.Streams = []holdups.Stream{{BySubject: map[string]int64{"jobs.hung": 32, "jobs.a": 2}, Consumers: []holdups.Consumer{{Name: "w", InHand: 34, Asks: asks}}}}
		f.Streams[0].Subjects, f.Subjects = []string{"jobs.>"}, []holdups.SubjectStatus{{Waiting: 2, LimitedFor: time.Minute}}
		f.Subjects[0].Pattern = "jobs.a"
		want := []string{holdups.Limited}
		if !asks {
			f.Subjects[0].AtWork, f.Subjects[0].Unstarted, want = 2, 2, []string{holdups.HandlerSlow, holdups.SharedQueue}
		}
		if got := holdups.Find(f); !slices.EqualFunc(got, want, func(h holdups.Holdup, check string) bool { return h.Check == check }) {
			t.Errorf("a worker has room: %v, but the problems are %+v", asks, got)
		}
	}
}

func TestFind_AdvisesAWorkerForTheStreamThatHasNone(t *testing.T) {
	t.Parallel()
	f := holdups.Facts{KnownHandlers: []holdups.KnownHandler{{Stream: "JOBS", Pattern: "jobs.a"}}}
	f.Outbox.Leader, f.Streams = "somebody", []holdups.Stream{{Name: "MAIL", Messages: 1, Untaken: []holdups.Untaken{{Subject: "mail.a", Messages: 1}}}}
	if got := holdups.Find(f); len(got) != 1 || !strings.HasSuffix(got[0].Next, "worker.stream to MAIL") {
		t.Errorf("%+v, want advice that names the stream", got)
	}
}

func TestFind_SummarizesTheErrorsThatItDoesNotList(t *testing.T) {
	t.Parallel()
	f := holdups.Facts{At: time.Now()}
	f.Outbox.Leader = "relay-1"
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		f.Failing = append(f.Failing, holdups.Failing{Subjects: []string{"jobs." + name}, Error: "no table " + name, Newest: "no table " + name, Messages: 50})
	}
	got := holdups.Find(f)
	if len(got) != 4 || got[3].What != "There are 2 more errors." || !strings.HasPrefix(got[3].Why, "100 messages on jobs.d and jobs.e") {
		t.Errorf("got %+v, want three errors and a summary of the other two", got)
	}
}

func TestFind_AdvisesNoRedriveThatIncludesOtherDeadLetters(t *testing.T) {
	t.Parallel()
	group := func(reason string) deadletter.Group {
		return deadletter.Group{Subject: "jobs.a", Reason: reason, Newest: reason, Letters: 2, Alike: true}
	}
	for want, groups := range map[string][]deadletter.Group{
		"jetbox dead list --each --subject jobs.a":             {group("refused"), group("refused for good")},
		"jetbox dead redrive --subject jobs.a --error refused": {group("refused")}, // the other two are too old to be reported
	} {
		if got := about(holdups.Facts{Dead: 4, Died: groups}, holdups.DeadLetters); len(got) == 0 || got[0].Command != want {
			t.Errorf("Find = %+v, want the command %s", got, want)
		}
	}
}

func TestFind_CountsTheDeadLettersThatItDoesNotDescribe(t *testing.T) {
	t.Parallel()
	f := holdups.Facts{Dead: 10}
	for _, reason := range []string{"a", "b", "c", "d", "e"} {
		f.Died = append(f.Died, deadletter.Group{Subject: "jobs.a", Letters: 2, Reason: reason, Newest: reason})
	}
	if got := about(f, holdups.DeadLetters); len(got) != 4 || got[3].Messages != 4 || got[3].Command != "jetbox dead list" {
		t.Errorf("problems = %+v, want three groups and a summary of four dead letters", got)
	}
}

func TestFind_SaysHowOldAnErrorIs(t *testing.T) {
	t.Parallel()
	now := time.Now()
	failed := now.Add(-20 * time.Minute)
	f := holdups.Facts{At: now, Failing: []holdups.Failing{{Subjects: []string{"jobs.a"}, Messages: 50, Newest: "no", Since: failed, Last: failed}}}
	if got := about(f, holdups.OneError); len(got) != 1 || !strings.Contains(got[0].Why, "The last failure was 20 min") {
		t.Errorf("problems = %+v, want one that says when the last failure was", got)
	}
	f.Failing[0].Uncalled = true
	if got := about(f, holdups.OneError); len(got) != 1 || strings.Contains(got[0].Why, "The last failure") || !strings.Contains(got[0].Why, "earlier call") {
		t.Errorf("problems = %+v, want one that does not describe a deferral as a failure", got)
	}
}

func TestFind_DescribesAllSubjectsThatShareAnError(t *testing.T) {
	t.Parallel()
	f := holdups.Facts{At: time.Now(), Subjects: make([]holdups.SubjectStatus, 1)}
	f.Subjects[0].Pattern = "jobs.b"
	for i, subject := range []string{"jobs.a", "jobs.b"} {
		last := f.At.Add(time.Duration(i-1) * time.Hour)
		f.Failing = append(f.Failing, holdups.Failing{Subjects: []string{subject}, Messages: 50, Newest: "http a.example: answered 429 Too Many Requests", Last: last})
	}
	got := about(f, holdups.OneError)
	if len(got) != 1 || strings.Contains(got[0].Why, "The last failure") || !strings.Contains(got[0].Next, "rule for jobs.b, and set it for jobs.a") {
		t.Errorf("problems = %+v, want a current failure with advice for both subjects", got)
	}
}

func TestFind_PromisesNeitherARecoveryNorARetryTimeForAPausedKey(t *testing.T) {
	t.Parallel()
	f := holdups.Facts{At: time.Now(), SubjectPauses: []holdups.SubjectPause{{Pattern: "jobs.a", Key: "bad"}}}
	f.Failing = []holdups.Failing{{Subjects: []string{"jobs.a"}, Messages: 130, Newest: "no", Waits: true, Last: f.At, Until: new(f.At.Add(time.Minute))}}
	f.Failing[0].Done.Messages = 1
	if got := about(f, holdups.HandlerWaits); len(got) != 1 || strings.Contains(got[0].What, "again") || !strings.Contains(got[0].Why, "until their pause ends") {
		t.Errorf("problems = %+v, want a failure whose retries wait for the pause", got)
	}
}

func TestPlainError_KeepsThePortAlthoughAFilterMayOmitIt(t *testing.T) {
	t.Parallel()
	var got string
	err := testenv.Database(t).QueryRow(t.Context(), `SELECT `+holdups.PlainError+` FROM concat('http shop:9001: no order 12345') AS error WHERE `+holdups.HasError,
		pgx.NamedArgs{"reason": "http shop:N: no order N"}).Scan(&got)
	if want := "http shop:9001: no order N"; err != nil || got != want {
		t.Errorf("got %q and %v, want %q", got, err, want)
	}
}
