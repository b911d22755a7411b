package outbox_test

import (
	"errors"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestRelay_RepublishesPurgedJobsUnlessAnOutsideConsumerCouldHaveReceivedThem(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t)
	l.stream.Retention = jetstream.WorkQueuePolicy
	stop := l.relay()
	l.insert(1, 3)
	l.exec(`SELECT jetbox.enqueue($1, '1')`, l.prefix+".outside")
	l.waitCaughtUp()
	stop()
	stream, err := l.js.Stream(t.Context(), l.stream.Name)
	if err == nil {
		_, err = stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "outside", FilterSubject: l.prefix + ".outside"})
	}
	if err == nil {
		err = stream.Purge(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	l.relay()
	testenv.Eventually(t, "the jobs to be back in the stream", func() bool {
		info, err := stream.Info(t.Context())
		return err == nil && info.State.Msgs >= 3
	})
	const statesSQL = `SELECT string_agg(s.state || ' ' || (SELECT count(*) FROM jetbox.outbox o WHERE o.message_id = s.id), ', ' ORDER BY s.state)
		FROM jetbox.states(ARRAY (SELECT message_id FROM jetbox.outbox)) s`
	if got, want := ask[string](l, statesSQL), "published 1, waiting 2, waiting 2, waiting 2"; got != want {
		t.Errorf("the states of the jobs and their numbers of rows = %s, want %s", got, want)
	}
}

func TestRelay_RepublishesPurgedJobsWhoseBatchesHaveLeftTheLedger(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t)
	l.stream.Retention = jetstream.WorkQueuePolicy
	stop := l.relay()
	for n := 1; n <= 3; n++ {
		l.insert(n, 1)
		l.waitCaughtUp()
	}
	stop()
	l.exec(`DELETE FROM jetbox.relay_batch WHERE seq < (SELECT max(seq) FROM jetbox.relay_batch)`)
	stream, err := l.js.Stream(t.Context(), l.stream.Name)
	if err == nil {
		err = stream.Purge(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	l.relay()
	testenv.Eventually(t, "the jobs to be back in the stream", func() bool {
		info, err := stream.Info(t.Context())
		return err == nil && info.State.Msgs == 3
	})
}

func TestRelay_RepublishesPurgedJobsOnceIfTheirConsumersHaveLostTheSubject(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for name, consumers := range map[string][]string{"deleted": {"deleted"}, "changed": {"changed"}, "both": {"deleted", "changed"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newLab(t)
			l.stream.Retention = jetstream.WorkQueuePolicy
			stop := l.relay()
			l.insert(1, 3)
			l.exec(`SELECT jetbox.enqueue($1, '1')`, l.prefix+".outside")
			l.waitCaughtUp()
			stop()
			stream, err := l.js.Stream(t.Context(), l.stream.Name)
			if err != nil {
				t.Fatal(err)
			}
			for _, name := range []string{"changed", "outside"} {
				_, err := stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: name, FilterSubject: l.prefix + "." + name})
				if err = errors.Join(err, stream.Purge(t.Context())); err != nil {
					t.Fatal(err)
				}
			}
			l.exec(`INSERT INTO jetbox.consumer (stream, name, confirmed, filters, queue) SELECT $1, unnest($2::text[]), 0, ARRAY[$3], true`,
				l.stream.Name, consumers, l.prefix+".>")
			l.exec(`UPDATE jetbox.relay_stream SET settled = (SELECT max(seq) FROM jetbox.relay_batch)`)
			l.relay()
			testenv.Eventually(t, "the comparison", func() bool {
				return ask[bool](l, `SELECT bool_and(confirmed >= settled) FROM jetbox.consumer, jetbox.relay_stream`)
			})
			if n := ask[int](l, `SELECT count(*) FROM jetbox.outbox WHERE resend`); n != 3 {
				t.Errorf("%d jobs were enqueued again, want 3", n)
			}
		})
	}
}

func TestRelay_MergesScheduledJobsWithTheSameUniqueKey(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t)
	l.exec(`INSERT INTO jetbox.scheduled (subject, payload, unique_key, run_at) VALUES
		($1, '1', 'u', now() + interval '3 hours'), ($1, '2', 'u', now()), ($1, '3', 'u', now() + interval '1 hour'),
		($1, '4', 'u', now() + interval '2 hours'), ($1, '5', 'other', now() + interval '1 hour')`, l.prefix+".x")
	l.relay()
	testenv.Eventually(t, "two jobs to be merged and one to be published", func() bool {
		return ask[bool](l, `SELECT count(*) FILTER (WHERE state = 'merged') = 2 AND count(*) FILTER (WHERE state = 'sent') = 2 FROM jetbox.outbox_status`)
	})
	if stored := l.stored(); len(stored) != 1 || string(stored[0].Data()) != "2" {
		t.Errorf("the stream has %d messages, want only the job that was due", len(stored))
	}
	if got := ask[string](l, `SELECT string_agg(payload::text, ' ' ORDER BY id) FROM jetbox.scheduled`); got != "1 5" {
		t.Errorf("the jobs %s are still scheduled, want the earlier job and the one with another key", got)
	}
}
