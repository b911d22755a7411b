package embedded_test

import (
	"log/slog"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/embedded"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// A Go program receives only the subjects of its handlers, so only the relay can notice another subject.
func TestRun_ExplainsAndThenEndsAJobWhoseSubjectNoConsumerReceives(t *testing.T) {
	t.Parallel()
	testenv.Slow(t)
	d := newDeployment(t)
	d.start(embedded.Config{Logger: slog.New(slog.DiscardHandler), Worker: inbox.WorkerConfig{UnhandledTimeout: time.Second}}, record("jobs.export"))
	d.send("jobs.exports", 1)
	testenv.Eventually(t, "the explanation", func() bool {
		return testenv.Value[bool](t, d.db, `SELECT EXISTS (SELECT FROM jetbox.outbox o, jetbox.message_status(o.message_id) s
			WHERE s.waits_for LIKE '%no handler for subject jobs.exports (did you mean jobs.export?)')`)
	})
	d.send("jobs.export", 2)
	d.awaitHandled("2")
	// A worker looks for overdue subjects once per minute, and when it starts.
	testenv.Eventually(t, "the timeout", func() bool {
		return testenv.Value[bool](t, d.db, `SELECT since < now() - interval '1 second' FROM jetbox.unhandled`)
	})
	d.start(embedded.Config{Logger: slog.New(slog.DiscardHandler), Worker: inbox.WorkerConfig{UnhandledTimeout: time.Second}}, record("jobs.export"))
	testenv.Eventually(t, "the dead letter", func() bool {
		return testenv.Value[bool](t, d.db, `SELECT EXISTS (SELECT FROM jetbox.dead_letter WHERE reason LIKE 'no handler for subject jobs.exports%')`)
	})
}
