package holdups_test

import (
	"context"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/streams"
)

func TestRead_CountsOnlyTheUnfinishedEventsOfARemovedHandler(t *testing.T) {
	t.Parallel()
	l := &lab{t: t, db: testenv.Database(t), broker: testenv.OwnNATS(t), stream: streams.Default()}
	l.stream.Retention = jetstream.LimitsPolicy
	l.relay()
	process := func(subject string) (stop func()) {
		w, err := inbox.NewWorker(l.db, l.dial, inbox.WorkerConfig{}, inbox.Handle(subject, func(context.Context, inbox.Message[int]) (any, error) { return nil, nil }))
		l.must(err)
		stop = l.start(w.Run)
		l.enqueue(subject, 3)
		testenv.Eventually(t, "the events to be processed", func() bool {
			return testenv.Value[int](t, l.db, `SELECT count(*) FROM jetbox.inbox WHERE subject = $1`, subject) == 3
		})
		return stop
	}
	process("jobs.removed")()
	process("jobs.kept")
	l.enqueue("jobs.removed", 1)
	testenv.Eventually(t, "one event to be reported", func() bool {
		s := l.facts().Streams
		return len(s) == 1 && len(s[0].Untaken) == 1 && s[0].Untaken[0].Messages == 1
	})
}
