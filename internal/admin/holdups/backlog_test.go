package holdups_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/daemon"
	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/deadletter"
)

func TestFind_SuggestsAQueueOnlyWhenABacklogDelaysAnotherSubject(t *testing.T) {
	t.Parallel()
	shared := []holdups.Consumer{{Name: "worker", Asks: true, Waiting: 20_001}}
	separate := []holdups.Consumer{{Name: "worker", Asks: true, Subjects: []string{"jobs.mail"}}, {Name: "worker-bulk", Asks: true, Waiting: 20_000, Subjects: []string{"jobs.export"}}}
	for name, c := range map[string]struct {
		consumers []holdups.Consumer
		mails     int64
		want      bool
	}{
		"one queue":          {shared, 1, true},
		"two queues":         {separate, 1, false},
		"two large backlogs": {shared, 15_000, false},
	} {
		found := holdups.Find(holdups.Facts{Streams: []holdups.Stream{{
			Name: "JOBS", Oldest: time.Minute, Consumers: c.consumers, BySubject: map[string]int64{"jobs.export": 20_000, "jobs.mail": c.mails},
		}}})
		got := slices.ContainsFunc(found, func(h holdups.Holdup) bool {
			return h.What == "A backlog of jobs.export is delaying jobs.mail." && strings.Contains(h.Next, "queue: bulk")
		})
		if got != c.want {
			t.Errorf("%s: problems = %+v", name, found)
		}
	}
}

func TestFind_ReportsASmallBacklogOnceItHasDelayedAnotherSubjectForAMinute(t *testing.T) {
	t.Parallel()
	for waited, want := range map[time.Duration]int{time.Second: 0, time.Minute: 1} {
		f := holdups.Facts{At: time.Now(), Streams: []holdups.Stream{{
			Name: "JOBS", Oldest: time.Hour, Consumers: []holdups.Consumer{{Name: "worker", Asks: true, Waiting: 210}},
			BySubject: map[string]int64{"jobs.export": 200, "jobs.mail": 10},
		}}}
		f.Activity = []holdups.Activity{{Subject: "jobs.export", Waiting: 200}, {Subject: "jobs.mail", Waiting: 10, Oldest: new(f.At.Add(-waited))}}
		if got := about(f, holdups.SharedQueue); len(got) != want {
			t.Errorf("after %s: problems = %+v, want %d", waited, got, want)
		}
	}
}

func TestFind_DoesNotReportCancelledJobsAsABacklog(t *testing.T) {
	t.Parallel()
	for waiting, want := range map[int64]bool{0: false, 20_000: true} {
		found := holdups.Find(holdups.Facts{
			Activity: []holdups.Activity{{Subject: "jobs.export", Waiting: waiting}, {Subject: "jobs.mail", Waiting: 1}},
			Streams: []holdups.Stream{{
				Name: "JOBS", Oldest: time.Minute, Consumers: []holdups.Consumer{{Name: "worker", Asks: true, Waiting: 20_001}},
				BySubject: map[string]int64{"jobs.export": 20_000, "jobs.mail": 1},
			}},
		})
		if slices.ContainsFunc(found, func(h holdups.Holdup) bool { return h.Check == holdups.SharedQueue }) != want {
			t.Errorf("with %d unfinished exports: problems = %+v", waiting, found)
		}
	}
}

func TestFind_DoesNotReportARecoveryForJobsThatNoWorkerCanRetry(t *testing.T) {
	t.Parallel()
	for want, tt := range map[string]struct {
		hasWorker bool
		removed   []string
	}{
		"No action is needed":                {true, nil},
		"Inspect an example: jetbox show":    {false, nil},
		"no longer has a handler for jobs.b": {true, []string{"jobs.b"}},
	} {
		f := holdups.Facts{
			Streams: []holdups.Stream{{Name: "JOBS", Consumers: []holdups.Consumer{{Name: "worker", Asks: tt.hasWorker}}}},
			Removed: tt.removed,
		}
		for _, subject := range []string{"jobs.a", "jobs.b"} {
			g := holdups.Failing{Consumer: "worker", Subjects: []string{subject}, Error: "busy", Newest: "busy", Messages: 5, Waits: true}
			g.Done.Messages = 1
			f.Failing = append(f.Failing, g)
		}
		found := holdups.Find(f)
		i := slices.IndexFunc(found, func(h holdups.Holdup) bool { return strings.Contains(h.Next+": "+h.Command, want) })
		if i < 0 || strings.Contains(found[i].What, "working again") != (want == "No action is needed") {
			t.Errorf("problems = %+v, want the advice %q", found, want)
		}
	}
}

func TestFind_SaysWhatTheRetriesOfFailedJobsAreWaitingFor(t *testing.T) {
	t.Parallel()
	for want, tt := range map[string]struct {
		err       string
		hasWorker bool
		unhandled []holdups.Unhandled
	}{
		"Retries are automatic":             {"broken", true, nil},
		"Retries resume when a worker":      {"broken", false, nil},
		"no longer has a handler":           {"broken", true, []holdups.Unhandled{{Subject: "jobs.a"}}},
		"runs these messages one at a time": {deadletter.Uncounted, true, nil},
	} {
		found := holdups.Find(holdups.Facts{
			Failing:   []holdups.Failing{{Consumer: "worker", Subjects: []string{"jobs.a"}, Error: tt.err, Newest: tt.err, Messages: 5}},
			Streams:   []holdups.Stream{{Name: "JOBS", Consumers: []holdups.Consumer{{Name: "worker", Asks: tt.hasWorker}}}},
			Unhandled: tt.unhandled,
		})
		if !slices.ContainsFunc(found, func(h holdups.Holdup) bool { return h.Check == holdups.OneError && strings.Contains(h.Next, want) }) {
			t.Errorf("problems = %+v, want the advice %q", found, want)
		}
	}
}

func TestFind_NamesTheQueueThatNoWorkerIsRunning(t *testing.T) {
	t.Parallel()
	found := holdups.Find(holdups.Facts{
		Daemons: []daemon.Alive{{Kind: "worker", Details: daemon.Details{Unselected: map[string]string{"jobs.y": "default"}}}},
		Streams: []holdups.Stream{{
			Name: "JOBS", Subjects: []string{"jobs.>"}, Untaken: []holdups.Untaken{{Subject: "jobs.y", Messages: 1}},
			Consumers: []holdups.Consumer{{Name: "worker-bulk", Asks: true, Subjects: []string{"jobs.e"}}},
		}},
	})
	if !slices.ContainsFunc(found, func(h holdups.Holdup) bool { return strings.HasSuffix(h.Next, "--queues default") }) {
		t.Errorf("problems = %+v, want advice to run the default queue", found)
	}
}

func TestFind_NamesTheQueueOfAConsumerThatHasLostItsWorkers(t *testing.T) {
	t.Parallel()
	found := holdups.Find(holdups.Facts{
		Daemons: []daemon.Alive{{Kind: "worker", Details: daemon.Details{Unselected: map[string]string{"jobs.export": "slow"}}}},
		Streams: []holdups.Stream{{Name: "JOBS", Consumers: []holdups.Consumer{{Name: "worker-slow", Waiting: 20, Subjects: []string{"jobs.export"}}}}},
	})
	if !slices.ContainsFunc(found, func(h holdups.Holdup) bool { return strings.HasSuffix(h.Next, "--queues slow") }) {
		t.Errorf("problems = %+v, want advice to run the queue slow", found)
	}
}

func TestFind_TellsAStoppedHandlerFromAMissingOne(t *testing.T) {
	t.Parallel()
	found := holdups.Find(holdups.Facts{
		KnownHandlers: []holdups.KnownHandler{{Stream: "JOBS", Pattern: "jobs.mail.*"}},
		Streams: []holdups.Stream{{
			Name: "JOBS", Subjects: []string{"jobs.>"}, Untaken: []holdups.Untaken{{Subject: "jobs.mail.a", Messages: 1}, {Subject: "jobs.typo", Messages: 1}},
			Consumers: []holdups.Consumer{{Name: "worker", Asks: true, Subjects: []string{"jobs.e"}}},
		}},
	})
	for subject, want := range map[string]bool{"jobs.mail.a": true, "jobs.typo": false} {
		got := slices.ContainsFunc(found, func(h holdups.Holdup) bool {
			return h.Subject == subject && h.Next == "Start the worker that has this handler"
		})
		if got != want {
			t.Errorf("%s: problems = %+v", subject, found)
		}
	}
}

func TestFind_ReportsWorkersThatDisagreeAboutAQueue(t *testing.T) {
	t.Parallel()
	found := holdups.Find(holdups.Facts{
		Daemons: []daemon.Alive{{Kind: "worker", Details: daemon.Details{Unselected: map[string]string{"jobs.x": "bulk"}}}},
		Streams: []holdups.Stream{{
			Name: "JOBS", Subjects: []string{"jobs.>"}, Untaken: []holdups.Untaken{{Subject: "jobs.x", Messages: 1}},
			Consumers: []holdups.Consumer{{Name: "worker-bulk", Queue: "bulk", Asks: true, Subjects: []string{"jobs.e"}}},
		}},
	})
	if !slices.ContainsFunc(found, func(h holdups.Holdup) bool { return strings.Contains(h.Next, "with the same jetbox.yaml") }) {
		t.Errorf("problems = %+v, want advice to use one jetbox.yaml", found)
	}
}

func TestFind_DoesNotReportAWorkerThatIsPassingOnATurnAsCrashed(t *testing.T) {
	t.Parallel()
	for unacknowledged, want := range map[time.Duration]bool{9 * time.Second: false, 20 * time.Second: true} {
		found := holdups.Find(holdups.Facts{
			Subjects: []holdups.SubjectStatus{{AtWork: 1}},
			Streams: []holdups.Stream{{
				Name: "JOBS", Consumers: []holdups.Consumer{{Name: "worker", Asks: true, InHand: 1, Oldest: unacknowledged, Stands: unacknowledged}},
			}},
		})
		if slices.ContainsFunc(found, func(h holdups.Holdup) bool { return h.Check == holdups.WorkerStuck }) != want {
			t.Errorf("after %v: problems = %+v", unacknowledged, found)
		}
	}
}

func TestFind_DoesNotAdviseToRaiseALimitWhileTheHandlerIsFailing(t *testing.T) {
	t.Parallel()
	f := holdups.Facts{Subjects: []holdups.SubjectStatus{{Waiting: 100, LimitedFor: time.Minute}}}
	f.Outbox.Leader, f.Subjects[0].Pattern, f.Subjects[0].PerSecond = "relay", "jobs.a", 5
	advises := func() bool {
		return slices.ContainsFunc(holdups.Find(f), func(h holdups.Holdup) bool { return strings.HasPrefix(h.Next, "Raise the limit") })
	}
	healthy := advises()
	f.Failing = []holdups.Failing{{Subjects: []string{"jobs.a"}, Messages: 55, Newest: "http a.example: answered 503 Service Unavailable"}}
	if failing := advises(); !healthy || failing {
		t.Errorf("advice for a healthy handler: %t, for a failing one: %t", healthy, failing)
	}
}

func TestFind_DoesNotAdviseToStartAWorkerForARemovedQueue(t *testing.T) {
	t.Parallel()
	found := holdups.Find(holdups.Facts{
		KnownHandlers: []holdups.KnownHandler{{Stream: "JOBS", Pattern: "jobs.mail"}},
		Streams:       []holdups.Stream{{Name: "JOBS", Consumers: []holdups.Consumer{{Stream: "JOBS", Name: "worker-n", Queue: "n", Waiting: 2, Subjects: []string{"jobs.n"}}}}},
	})
	if !slices.ContainsFunc(found, func(h holdups.Holdup) bool { return strings.Contains(h.Next, "Deploy them again") }) {
		t.Errorf("problems = %+v, want advice to deploy the handlers again", found)
	}
}

func TestFind_NamesASubjectWhoseRunningJobsBlockTheOthers(t *testing.T) {
	t.Parallel()
	for idle, want := range map[bool]bool{true: true, false: false} {
		f := holdups.Facts{
			Overdue: []holdups.Overdue{{Consumer: "worker", Subject: "jobs.hangs", Messages: 4, Age: 2 * time.Minute, Idle: idle}},
			Streams: []holdups.Stream{{Name: "JOBS", BySubject: map[string]int64{"jobs.hangs": 4, "jobs.mail": 10}, Consumers: []holdups.Consumer{{Name: "worker"}}}},
		}
		if got := slices.ContainsFunc(holdups.Find(f), func(h holdups.Holdup) bool { return h.Check == holdups.HandlerSlow && h.Messages == 10 }); got != want {
			t.Errorf("reported = %v with idle = %v, want %v", got, idle, want)
		}
	}
}

func TestFind_ReportsALimitUnlessItsOwnQueueIsPaused(t *testing.T) {
	t.Parallel()
	for paused, want := range map[string]bool{"jobs.a": false, "jobs.other": true} {
		f := holdups.Facts{Subjects: []holdups.SubjectStatus{{Waiting: 100, LimitedFor: time.Minute}}}
		f.Outbox.Leader, f.Subjects[0].Pattern, f.Subjects[0].PerSecond = "relay", "jobs.a", 5
		f.Streams = []holdups.Stream{{Name: "JOBS", Consumers: []holdups.Consumer{{Stream: "JOBS", Name: "worker-bulk", Paused: true, Subjects: []string{paused}}}}}
		if got := slices.ContainsFunc(holdups.Find(f), func(h holdups.Holdup) bool { return h.Check == holdups.Limited }); got != want {
			t.Errorf("with the queue of %s paused, reported = %t, want %t", paused, got, want)
		}
	}
}

func TestFind_SeparatesTheDeadLettersThatBlockKeysFromOthers(t *testing.T) {
	t.Parallel()
	f := holdups.Facts{Dead: 10, Held: []holdups.HeldKeys{{Pattern: "jobs.a", Keys: 5, Reason: "forbidden"}}}
	f.Outbox.Leader = "relay"
	for _, reason := range []string{"forbidden", "malformed"} {
		f.Died = append(f.Died, deadletter.Group{Subject: "jobs.a", Letters: 5, Reason: reason, Newest: reason})
	}
	if got := holdups.Find(f); len(got) != 2 || !strings.HasSuffix(got[0].Command, "--error forbidden") || !strings.HasSuffix(got[1].Command, "--error malformed") {
		t.Errorf("problems = %+v, want one command for each error", got)
	}
}

func TestFind_DoesNotBlameNATSIfPostgresRefusesTheRelay(t *testing.T) {
	t.Parallel()
	for _, leader := range []string{"", "r"} {
		f := holdups.Facts{NATS: "unreachable", Daemons: []daemon.Alive{{Name: "r", Kind: "relay", Details: daemon.Details{Trouble: "connect to Postgres: too many connections"}}}}
		f.Outbox.Leader = leader
		if found := holdups.Find(f); len(found) != 1 || !strings.Contains(found[0].Why, "too many connections") {
			t.Errorf("problems = %+v, want only the relay's error", found)
		}
	}
}

func TestFind_ExplainsThatABacklogIsMovingToPostgresAfterItsFirstRule(t *testing.T) {
	t.Parallel()
	f := holdups.Facts{Subjects: []holdups.SubjectStatus{{Waiting: 9000, AtWork: 5, Unstarted: 5, LimitedFor: time.Minute}}}
	f.Outbox.Leader, f.Subjects[0].Pattern, f.Subjects[0].AtOnce = "relay", "jobs.api", 5
	f.Streams = []holdups.Stream{{
		Name: "JOBS", BySubject: map[string]int64{"jobs.api": 30_000}, Consumers: []holdups.Consumer{{Name: "worker", Asks: true, Waiting: 30_000}},
	}}
	if found := holdups.Find(f); len(found) != 1 || !strings.Contains(found[0].What, "is moving from the stream to Postgres") {
		t.Errorf("problems = %+v, want one about the move", found)
	}
}

func TestFind_NamesTheBusyQueueThatUsesUpALimit(t *testing.T) {
	t.Parallel()
	for unstarted, want := range map[int64]string{0: "is waiting for its limits", 2: "behind other jobs of consumer worker-bulk"} {
		f := holdups.Facts{Subjects: []holdups.SubjectStatus{{Waiting: 100, AtWork: 2, Unstarted: unstarted, LimitedFor: time.Minute}}}
		f.Outbox.Leader, f.Subjects[0].Pattern, f.Subjects[0].AtOnce = "relay", "jobs.api.>", 2
		f.Streams = []holdups.Stream{{Name: "JOBS", Consumers: []holdups.Consumer{
			{Name: "worker", Asks: true, Subjects: []string{"jobs.api.urgent"}},
			{Name: "worker-bulk", Asks: true, Waiting: 500, Subjects: []string{"jobs.api.bulk", "jobs.export"}},
		}}}
		if found := holdups.Find(f); len(found) != 1 || !strings.Contains(found[0].What, want) {
			t.Errorf("problems = %+v, want one that says %q", found, want)
		}
	}
}

func TestFind_DoesNotCallAWorkerRunningAfterItsErrorReportsHaveStopped(t *testing.T) {
	t.Parallel()
	for silent, want := range map[time.Duration]bool{time.Second: true, 30 * time.Second: false} {
		found := holdups.Find(holdups.Facts{
			Daemons: []daemon.Alive{{Kind: "worker", Silent: silent, Details: daemon.Details{Stream: "JOBS", Consumer: "worker", Trouble: "no NATS"}}},
			Streams: []holdups.Stream{{Name: "JOBS", Consumers: []holdups.Consumer{{Stream: "JOBS", Name: "worker", Waiting: 20}}}},
		})
		if slices.ContainsFunc(found, func(h holdups.Holdup) bool { return strings.Contains(h.Why, "A worker is running") }) != want {
			t.Errorf("after %s of silence: problems = %+v", silent, found)
		}
	}
}

func TestFind_SaysThatAHandlerIsWaitingForAnotherStream(t *testing.T) {
	t.Parallel()
	found := holdups.Find(holdups.Facts{
		KnownHandlers: []holdups.KnownHandler{{Stream: "NEW", Pattern: "jobs.n"}},
		Unhandled:     []holdups.Unhandled{{Stream: "JOBS", Subject: "jobs.n", Suggestion: "jobs.a", Parked: 1}},
	})
	if !slices.ContainsFunc(found, func(h holdups.Holdup) bool {
		return h.Subject == "jobs.n" && strings.HasPrefix(h.Next, "Finish the deployment")
	}) {
		t.Errorf("problems = %+v, want advice to finish the deployment", found)
	}
}

func TestFind_BlamesNoWorkerForTheObsoleteMessagesOfFinishedJobs(t *testing.T) {
	t.Parallel()
	for unfinished := range 2 {
		f := holdups.Facts{At: time.Now(), Activity: []holdups.Activity{{Subject: "jobs.a", Lingering: unfinished > 0}}}
		f.Outbox.Leader = "relay-1"
		f.Streams = []holdups.Stream{{Consumers: []holdups.Consumer{{Name: "worker", Asks: true, InHand: 80, Oldest: time.Minute, Stands: time.Minute}}}}
		if got := holdups.Find(f); len(got) != unfinished {
			t.Errorf("with %d unfinished jobs: problems = %+v", unfinished, got)
		}
	}
}

func TestFind_ReportsARecoveryIfOnlyALimitDelaysTheRetries(t *testing.T) {
	t.Parallel()
	f := holdups.Facts{At: time.Now(), Subjects: []holdups.SubjectStatus{{Waiting: 35, LimitedFor: time.Minute}}}
	f.Outbox.Leader, f.Subjects[0].Pattern, f.Subjects[0].AtOnce = "relay", "jobs.a", 1
	f.Failing = []holdups.Failing{{Subjects: []string{"jobs.a"}, Messages: 35, Until: new(f.At.Add(-time.Minute)), Newest: "http a.example: answered 500 Internal Server Error"}}
	f.Failing[0].Done.Messages = 45
	if found := holdups.Find(f); len(found) != 1 || found[0].What != "a.example is working again." || !strings.Contains(found[0].Why, "limits allow") {
		t.Errorf("problems = %+v, want a recovery that names the limits", found)
	}
}

func TestFind_SuggestsATypoOnlyForASubjectThatNeverHadAHandler(t *testing.T) {
	t.Parallel()
	for handled, want := range map[string]bool{"jobs.mail1": true, "jobs.mail2": false} {
		found := holdups.Find(holdups.Facts{EverHandled: []string{handled}, Streams: []holdups.Stream{{
			Name: "JOBS", Subjects: []string{"jobs.>"}, Consumers: []holdups.Consumer{{Subjects: []string{"jobs.mail1"}}},
			Untaken: []holdups.Untaken{{Subject: "jobs.mail2", Messages: 1}},
		}}})
		if slices.ContainsFunc(found, func(h holdups.Holdup) bool { return strings.Contains(h.Next, "Did you mean") }) != want {
			t.Errorf("after a handler for %s: problems = %+v", handled, found)
		}
	}
}

func TestFind_ReportsAJobThatHasBeenWaitingBehindCancelledJobs(t *testing.T) {
	t.Parallel()
	found := holdups.Find(holdups.Facts{
		At: time.Now(), Activity: []holdups.Activity{{Subject: "jobs.mail", Waiting: 1, Oldest: new(time.Now().Add(-time.Minute))}},
		Streams: []holdups.Stream{{
			Name: "JOBS", Oldest: time.Minute, Consumers: []holdups.Consumer{{Name: "worker", Asks: true, Waiting: 20_001}},
			BySubject: map[string]int64{"jobs.export": 20_000, "jobs.mail": 1},
		}},
	})
	if !slices.ContainsFunc(found, func(h holdups.Holdup) bool {
		return strings.HasPrefix(h.Why, "20,000 messages in that queue are cancelled")
	}) {
		t.Errorf("problems = %+v, want the cancelled backlog", found)
	}
}

func TestFind_DoesNotHideDeadLettersBehindOneThatBlocksAKey(t *testing.T) {
	t.Parallel()
	f := holdups.Facts{Dead: 31, Held: []holdups.HeldKeys{{Pattern: "jobs.>", Keys: 1, Reason: "forbidden"}}}
	f.Outbox.Leader, f.Died = "relay", []deadletter.Group{{Subject: "jobs.b", Letters: 30, Reason: "forbidden", Newest: "forbidden"}}
	if got := holdups.Find(f); len(got) != 2 || got[1].Messages != 30 {
		t.Errorf("problems = %+v, want the blocked key and the other dead letters", got)
	}
}

func TestFind_DoesNotAskForTheHandlerOfAJobThatAStoppingWorkerIsRunning(t *testing.T) {
	t.Parallel()
	for waiting := range 2 {
		f := holdups.Facts{
			At: time.Now(), Embedded: true, Activity: []holdups.Activity{{Subject: "jobs.old", Running: 1, Waiting: int64(waiting)}},
			Streams: []holdups.Stream{{Consumers: []holdups.Consumer{{}}, Untaken: []holdups.Untaken{{Subject: "jobs.old", Messages: 1}}}},
		}
		if got := about(f, holdups.NoConsumer); len(got) != waiting {
			t.Errorf("with %d waiting jobs, Find = %+v", waiting, got)
		}
	}
}
