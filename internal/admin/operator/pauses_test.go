package operator_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestPauseConsumer_UsesNATSOnlyForForeignConsumers(t *testing.T) {
	t.Parallel()
	db, prefix := testenv.Database(t), testenv.Subject(t)
	stream := testenv.Stream(t, jetstream.StreamConfig{Subjects: []string{prefix + ".>"}}).Name
	js, err := jetstream.New(testenv.NATS(t))
	if err != nil {
		t.Fatal(err)
	}
	testenv.Exec(t, db, `INSERT INTO jetbox.worker_handlers (worker, stream, consumer, subjects, handled, expires_at)
		VALUES (gen_random_uuid(), $1, 'new', '', '{jobs.a}', now() + '2 minutes')`, stream)
	for name, want := range map[string][2]bool{"new": {true, false}, "foreign": {false, true}} {
		c, err := js.CreateConsumer(t.Context(), stream, jetstream.ConsumerConfig{Durable: name})
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range []time.Duration{time.Hour, 0} {
			failed := operator.PauseConsumer(t.Context(), db, js, someone, stream, name, d)
			info, err := c.Info(t.Context())
			if err != nil || failed != nil {
				t.Fatal(failed, err)
			}
			if got := [2]bool{testenv.Value[bool](t, db, `SELECT jetbox.is_paused($1, $2)`, stream, name), info.Paused}; got != want {
				t.Errorf("consumer %s after a pause of %v: paused in Postgres and in NATS = %v, want %v", name, d, got, want)
			}
			want = [2]bool{}
		}
	}
}

func TestPauseConsumer_ResumesAStoppedOrRemovedQueueThatHasNoConsumer(t *testing.T) {
	t.Parallel()
	db, stream := testenv.Database(t), testenv.Stream(t, jetstream.StreamConfig{}).Name
	js, err := jetstream.New(testenv.NATS(t))
	if err != nil {
		t.Fatal(err)
	}
	testenv.Exec(t, db, `INSERT INTO jetbox.worker_handlers (worker, stream, consumer, subjects, handled) VALUES (gen_random_uuid(), $1, 'bulk', '', '{jobs.a}')`, stream)
	for _, change := range []string{`SELECT`, `DELETE FROM jetbox.worker_handlers`} {
		if err := operator.PauseConsumer(t.Context(), db, nil, someone, stream, "bulk", time.Hour); err != nil {
			t.Fatal(err)
		}
		testenv.Exec(t, db, change)
		err = operator.PauseConsumer(t.Context(), db, js, someone, stream, "bulk", 0)
		if err != nil || testenv.Value[bool](t, db, `SELECT jetbox.is_paused($1, 'bulk')`, stream) {
			t.Errorf("resuming returned %v, want the pause to end", err)
		}
	}
}
