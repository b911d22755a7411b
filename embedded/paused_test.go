package embedded_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/embedded"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox"
)

func TestLimit_IsNotUsedUpByAPausedQueueAndHoldsAfterThePause(t *testing.T) {
	t.Parallel()
	testenv.Slow(t)
	db, server := testenv.Database(t), testenv.OwnNATS(t)
	js, err := jetstream.New(testenv.Dial(t, server.URL()))
	if err != nil {
		t.Fatal(err)
	}
	pauseBulk := func(d time.Duration) {
		if err := operator.PauseConsumer(t.Context(), db, js, "test", "JOBS", "worker-bulk", d); err != nil {
			t.Fatal(err)
		}
	}
	var running atomic.Int32
	call := func(context.Context, inbox.Message[int]) (any, error) {
		if n := running.Add(1); n > 2 {
			t.Errorf("%d calls are running, want at most 2", n)
		}
		defer running.Add(-1)
		time.Sleep(20 * time.Millisecond) // long enough for calls to overlap
		return nil, nil
	}
	cfg := embedded.Config{NATSURL: server.URL()}
	cfg.Relay.Subjects, cfg.Worker.Queues = []outbox.Rule{{Pattern: "jobs.*", AtOnce: 2, PerSecond: 20}}, map[string]inbox.Queue{"bulk": {}}
	start(t, db, cfg, inbox.Handle("jobs.mail", call), inbox.Handle("jobs.export", call).InQueue("bulk"))
	pauseBulk(time.Hour)
	for _, subject := range []string{"jobs.export", "jobs.mail"} {
		testenv.Exec(t, db, `INSERT INTO jetbox.outbox (subject, payload) SELECT $1, '1' FROM generate_series(1, 30)`, subject)
	}
	const doneSQL = `SELECT concat_ws(' ', count(*) FILTER (WHERE subject = 'jobs.mail'), count(*) FILTER (WHERE subject = 'jobs.export')) FROM jetbox.inbox`
	await(t, db, "30 0", doneSQL)
	pauseBulk(0)
	await(t, db, "30 30", doneSQL)
}
