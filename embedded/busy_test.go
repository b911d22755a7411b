package embedded_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/embedded"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/jobfilter"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox"
)

// busyForZero reports that it is busy for five minutes if the payload is 0.
func busyForZero(_ context.Context, m inbox.Message[int]) (any, error) {
	if m.Payload == 0 {
		return nil, inbox.Busy(5*time.Minute, errors.New("over quota"))
	}
	return nil, nil
}

const succeededSQL = `SELECT count(*) FROM jetbox.inbox WHERE ended_as IS NULL`

func TestRateLimit_IsNotUsedUpByJobsThatAreDeferredWithoutACall(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	d := newDeployment(t)
	start(t, d.db, embedded.Config{Relay: outbox.RelayConfig{Subjects: []outbox.Rule{{Pattern: "jobs.a", PerSecond: 0.25}}}}, inbox.Handle("jobs.a", busyForZero))
	d.exec(`SELECT jetbox.enqueue('jobs.a', '0', 'over quota') FROM generate_series(1, 30)`) // two minutes' worth of tokens
	d.send("jobs.a", 1)
	await(t, d.db, "1", succeededSQL)
}

func TestRetry_EndsTheBusyPauseOfAWorkerThatReceivesNoRetriedJob(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	d := newDeployment(t)
	start(t, d.db, embedded.Config{}, inbox.Handle("jobs.a", busyForZero))
	d.send("jobs.a", 0)
	await(t, d.db, "1", `SELECT count(*) FROM jetbox.waiting`)
	if err := operator.Cancel(t.Context(), d.db, "test", testenv.Value[uuid.UUID](t, d.db, `SELECT message_id FROM jetbox.waiting`)); err != nil {
		t.Fatal(err)
	}
	if _, err := operator.RetryAll(t.Context(), d.db, "test", jobfilter.Filter{Subject: "jobs.*"}, nil); err != nil {
		t.Fatal(err)
	}
	d.send("jobs.a", 1)
	await(t, d.db, "1", succeededSQL)
}
