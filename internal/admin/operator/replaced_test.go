package operator_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestPauseConsumer_AlsoResumesTheConsumerThatItHasReplaced(t *testing.T) {
	t.Parallel()
	db, prefix := testenv.Database(t), testenv.Subject(t)
	stream := testenv.Stream(t, jetstream.StreamConfig{Subjects: []string{prefix + ".>"}, Retention: jetstream.WorkQueuePolicy}).Name
	js, err := jetstream.New(testenv.NATS(t))
	if err != nil {
		t.Fatal(err)
	}
	create := func(name, subject string) {
		t.Helper()
		testenv.Exec(t, db, `INSERT INTO jetbox.consumer (stream, name, queue) VALUES ($1, $2, true)`, stream, name)
		cfg := jetstream.ConsumerConfig{Durable: name, FilterSubject: prefix + subject, AckPolicy: jetstream.AckExplicitPolicy}
		if _, err := js.CreateConsumer(t.Context(), stream, cfg); err != nil {
			t.Fatal(err)
		}
	}
	pause := func(name string, d time.Duration) {
		t.Helper()
		if err := operator.PauseConsumer(t.Context(), db, js, someone, stream, name, d); err != nil {
			t.Fatal(err)
		}
	}
	for name, subject := range map[string]string{"old": ".a", "unrelated": ".b"} {
		create(name, subject)
		pause(name, time.Hour)
		if err := js.DeleteConsumer(t.Context(), stream, name); err != nil {
			t.Fatal(err)
		}
	}
	create("new", ".a")
	pause("new", 0)
	if got := testenv.Value[string](t, db, `SELECT string_agg(name, ' ') FROM jetbox.consumer WHERE paused_until > now()`); got != "unrelated" {
		t.Errorf("paused consumers: %s, want only unrelated", got)
	}
}

func TestPauseConsumer_ResumesAStoppedQueueThatHasNoConsumer(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	stream := testenv.Stream(t, jetstream.StreamConfig{Subjects: []string{testenv.Subject(t) + ".>"}, Retention: jetstream.WorkQueuePolicy}).Name
	js, err := jetstream.New(testenv.NATS(t))
	if err != nil {
		t.Fatal(err)
	}
	testenv.Exec(t, db, `INSERT INTO jetbox.consumer (stream, name, paused_until) VALUES ($1, 'bulk', now() + interval '1 hour')`, stream)
	testenv.Exec(t, db, `INSERT INTO jetbox.worker_handlers (worker, stream, consumer, subjects) VALUES (gen_random_uuid(), $1, 'bulk', '')`, stream)
	err = operator.PauseConsumer(t.Context(), db, js, someone, stream, "bulk", 0)
	if err != nil || testenv.Value[bool](t, db, `SELECT jetbox.is_paused($1, 'bulk')`, stream) {
		t.Errorf("resuming returned %v, want the pause to end", err)
	}
}

func TestResume_EndsThePauseOfARemovedQueue(t *testing.T) {
	t.Parallel()
	db, stream := testenv.Database(t), testenv.Stream(t, jetstream.StreamConfig{}).Name
	js, err := jetstream.New(testenv.NATS(t))
	if err != nil {
		t.Fatal(err)
	}
	testenv.Exec(t, db, `WITH s AS (INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ($1, '^jobs', true))
		INSERT INTO jetbox.consumer (stream, name, queue, filters, has_handled, paused_until) VALUES ($1, 'bulk', true, '{jobs.a}', '{jobs.a}', now() + '1 hour')`, stream)
	err = operator.PauseConsumer(t.Context(), db, js, someone, stream, "bulk", 0)
	if paused := testenv.Value[bool](t, db, `SELECT paused_until > now() FROM jetbox.consumer`); err != nil || paused {
		t.Errorf("resuming returned %v, and paused is %t", err, paused)
	}
}
