package admin_test

import (
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/admin"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox"
)

func TestPause_HoldsMessagesThatAreInTheStreamWithoutUsingAttempts(t *testing.T) {
	t.Parallel()
	for _, retention := range []jetstream.RetentionPolicy{jetstream.WorkQueuePolicy, jetstream.LimitsPolicy} {
		t.Run(retention.String(), func(t *testing.T) {
			t.Parallel()
			l := newLab(t, retention)
			l.startRelay()
			l.send("mail.call", "", 1, 300)
			l.send("mail.tx", "", 1, 300)
			l.send("other", "", 1, 1)
			l.awaitCount(601, `jetbox.outbox_status WHERE state = 'sent'`)
			l.must(l.Pause(t.Context(), l.subject("mail.*"), "", 0))
			l.startWorker(0)
			l.awaitCalls("other", "", 1)
			l.awaitCount(600, `(SELECT due_at FROM jetbox.waiting UNION ALL SELECT due_at FROM jetbox.postponed) w WHERE due_at > now() + interval '1 year'`)
			l.wantNoCall("mail.call", "")
			l.wantNoCall("mail.tx", "")
			if n := l.count(`jetbox.failed_attempt`); n > 0 {
				t.Errorf("the pause has used %d attempts", n)
			}
			l.must(l.Resume(t.Context(), l.subject("mail.*"), ""))
			l.awaitCount(601, `jetbox.inbox`)
			if n := len(l.called("mail.call", "")); n != 300 {
				t.Errorf("%d calls, want 300", n)
			}
		})
	}
}

func TestPause_KeepsTheOrderOfAKeyAndLeavesOtherKeysRunning(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for _, name := range []string{"a.call", "a.tx"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newLab(t, jetstream.WorkQueuePolicy)
			l.startRelay(outbox.Rule{Pattern: l.subject(">"), Ordered: true})
			l.startWorker(10 * time.Millisecond)
			l.send(name, "paused", 1, 200)
			l.awaitCalls(name, "paused", 3) // the worker is now prefetching successors
			l.must(l.Pause(t.Context(), l.subject(name), "paused", 0))
			l.awaitCount(1, `jetbox.waiting WHERE due_at > now() + interval '1 year'`)
			before := len(l.called(name, "paused"))
			l.send(name, "running", 1, 5)
			l.awaitCalls(name, "running", 5)
			if now := len(l.called(name, "paused")); now != before || now == 200 {
				t.Errorf("%d calls when the pause took effect and %d later, want the same number, and fewer than 200", before, now)
			}
			l.must(l.Resume(t.Context(), l.subject(name), "paused"))
			if got := l.awaitCalls(name, "paused", 200); len(got) != 200 || !slices.IsSorted(got) {
				t.Errorf("calls = %v, want 1 to 200 in order", got)
			}
		})
	}
}

func TestPause_ResumesTheJobsOfAKeyInOrderWithoutARule(t *testing.T) {
	t.Parallel()
	l := newLab(t, jetstream.WorkQueuePolicy)
	l.must(l.Pause(t.Context(), l.subject(">"), "", 0))
	l.startRelay()
	l.startWorker(0)
	names := []string{"a.call", "a.tx"}
	for _, name := range names {
		l.send(name, name, 1, 30)
	}
	l.awaitCount(60, `jetbox.waiting WHERE due_at > now() + interval '1 year'`)
	l.must(l.Resume(t.Context(), l.subject(">"), ""))
	for _, name := range names {
		if got := l.awaitCalls(name, name, 30); !slices.IsSorted(got) {
			t.Errorf("calls of %s = %v, want them in order", name, got)
		}
	}
}

func TestPause_EndsByItselfAndOnlyWhenNoOtherPauseApplies(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t, jetstream.WorkQueuePolicy)
	l.startRelay()
	l.startWorker(0)
	l.must(l.Pause(t.Context(), l.subject(">"), "", time.Hour))
	l.must(l.Pause(t.Context(), l.subject("a"), "", 2*time.Hour))
	l.send("a", "", 1, 1)
	l.send("b", "", 1, 1)
	l.awaitCount(2, `jetbox.waiting WHERE due_at > now() + interval '50 minutes'`)
	l.must(l.Resume(t.Context(), l.subject("a"), ""))
	l.awaitCount(2, `jetbox.waiting WHERE due_at BETWEEN now() + interval '50 minutes' AND now() + interval '1 hour'`)
	l.wantNoCall("a", "")
	l.must(l.Pause(t.Context(), l.subject(">"), "", time.Second))
	l.awaitCount(2, `jetbox.inbox`)
}

func TestPause_LetsMessagesWithAUniqueKeyMerge(t *testing.T) {
	t.Parallel()
	l := newLab(t, jetstream.WorkQueuePolicy)
	l.startRelay()
	l.startWorker(0)
	l.must(l.Pause(t.Context(), l.subject("a"), "", 0))
	for n := range 3 {
		l.exec(`INSERT INTO jetbox.outbox (subject, payload, unique_key) VALUES ($1, '1', 'u')`, l.subject("a"))
		l.awaitCount(n, `jetbox.inbox WHERE ended_as = 'merged'`)
		l.awaitCount(1, `jetbox.waiting WHERE due_at > now() + interval '1 year'`)
	}
	l.must(l.Resume(t.Context(), l.subject("a"), ""))
	l.awaitCount(0, `jetbox.waiting`)
	if got := l.called("a", ""); len(got) != 1 {
		t.Errorf("%d calls, want 1", len(got))
	}
}

func TestResume_StrandsNoMessageThatIsBeingParked(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t, jetstream.WorkQueuePolicy)
	l.startRelay()
	l.startWorker(0)
	const rounds = 30
	for round := range rounds {
		l.must(l.Pause(t.Context(), l.subject("a.tx"), "", 0))
		l.send("a.tx", "", 1, 100)
		time.Sleep(time.Duration(round) * time.Millisecond) // each round resumes at a different stage of parking
		l.must(l.Resume(t.Context(), l.subject("a.tx"), ""))
	}
	l.awaitCount(100*rounds, `jetbox.inbox`)
}

func TestResume_KeepsTheDelayOfARetry(t *testing.T) {
	t.Parallel()
	l := newLab(t, jetstream.WorkQueuePolicy)
	l.must(l.Pause(t.Context(), l.subject("a"), "", 0))
	l.exec(`INSERT INTO jetbox.waiting (id, message_id, pattern, line, subject, due_at) VALUES (1, jetbox.uuidv7(), '', '', $1, now() + interval '1 hour')`, l.subject("a"))
	l.must(l.Resume(t.Context(), l.subject("a"), ""))
	if l.count(`jetbox.waiting WHERE due_at > now()`) != 1 {
		t.Error("resuming the subject has made the retry due")
	}
}

func TestCancel_FreesTheKeyOfAWaitingJobThatIsTooOldForTheInbox(t *testing.T) {
	t.Parallel()
	l := newLab(t, jetstream.WorkQueuePolicy)
	l.startRelay(outbox.Rule{Pattern: l.subject("a"), Ordered: true})
	l.send("a", "k", 1, 1)
	l.exec(`INSERT INTO jetbox.outbox (message_id, subject, key, payload) VALUES (jetbox.uuidv7_at(now() - interval '40 days'), $1, 'k', '2')`, l.subject("a"))
	l.awaitCount(2, `jetbox.waiting`)
	l.awaitCount(1, `jetbox.waiting WHERE turn_at IS NOT NULL`)
	if n, err := l.Cancel(t.Context(), admin.Filter{Subject: l.subject("a")}); n != 2 || err != nil {
		t.Fatalf("Cancel = %d, %v, want 2 jobs", n, err)
	}
	l.send("a", "k", 3, 3)
	l.startWorker(0)
	if got := l.awaitCalls("a", "k", 1); got[0] != 3 || l.count(`jetbox.dead_letter`) > 0 {
		t.Errorf("calls = %v, want only the new job and no dead letter", got)
	}
}
