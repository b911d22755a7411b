package holdups_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/outbox"
)

// withReserve returns a lab whose relay has read the given number of jobs of each subject, and has reserved all but a few of them.
func withReserve(t *testing.T, jobs int, subjects ...string) (l *lab, stopRelay func()) {
	t.Helper()
	l = &lab{t: t, db: testenv.Database(t), broker: testenv.OwnNATS(t), stream: streams.Default()}
	for _, subject := range subjects {
		l.enqueue(subject, jobs)
	}
	db := l.db.Config().ConnConfig
	db.RuntimeParams["jetbox.test_queue_bound"] = "20"
	r, err := outbox.NewRelay(db, l.dial, outbox.RelayConfig{Streams: []jetstream.StreamConfig{l.stream}, OwnBroker: true})
	l.must(err)
	stopRelay = l.start(r.Run)
	testenv.Eventually(t, "the jobs to be reserved", func() bool { return l.facts().Reserved() == int64(jobs*len(subjects)-20) })
	return l, stopRelay
}

// The cancelled subject is neither at the beginning nor at the end of the backlog.
func TestActivity_CountsReservedJobsUnlessTheyAreCancelled(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l, stopRelay := withReserve(t, 2500, "jobs.a", "jobs.cancelled", "jobs.c")
	l.exec(`SELECT count(*) FROM (SELECT array_agg(message_id) AS ids, array_agg(subject) AS subjects FROM jetbox.outbox WHERE subject = 'jobs.cancelled') o,
			jetbox.cancel_many(o.ids, o.subjects, NULL);
		INSERT INTO jetbox.operator_action (actor, action) VALUES ('test', 'cancel')`)
	if n := l.facts().Jobs().Waiting; n != 5000 {
		t.Errorf("%d jobs are waiting, want 5000", n)
	}
	stopRelay()
	l.must(l.broker.Stop())
	if f := l.facts(); f.Jobs().Waiting < 4980 || f.Jobs().Waiting > 5000 || f.NATS == "" {
		t.Errorf("without NATS (%q), %d jobs are waiting, want at least the 4980 reserved ones", f.NATS, f.Jobs().Waiting)
	}
}

func TestFind_BlamesAPausedRelayForTheReservedJobs(t *testing.T) {
	t.Parallel()
	l, stopRelay := withReserve(t, 100, "jobs.a")
	stopRelay()
	l.exec(`UPDATE jetbox.relay_lease SET paused_until = now() + interval '1 hour'; UPDATE jetbox.outbox SET created_at = now() - interval '1 minute'`)
	l.worker(free)
	var problems []holdups.Holdup
	testenv.Eventually(t, "the worker to finish the published jobs", func() bool {
		f := l.facts()
		problems = holdups.Find(f)
		return f.NATS == "" && f.Jobs().Waiting == 80 && slices.ContainsFunc(f.Consumers(), func(c holdups.Consumer) bool { return c.Requests > 0 && c.Waiting+c.InHand == 80 })
	})
	if len(problems) != 1 || problems[0].Check != holdups.RelayPaused || problems[0].Messages != 80 || !strings.Contains(problems[0].Why, "80 jobs are waiting in Postgres") {
		t.Errorf("the problems are %+v, want only the pause, with 80 jobs", problems)
	}
}
