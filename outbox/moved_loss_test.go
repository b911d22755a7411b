package outbox_test

import (
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// subjectMove is a change of configuration that assigns the subject .b to another work queue.
type subjectMove struct {
	before, after []jetstream.StreamConfig
}

func (m subjectMove) from() string { return m.before[0].Name }

func (m subjectMove) to() string { return m.after[len(m.after)-1].Name }

var subjectMoves = map[string]func(*change) subjectMove{
	"to a renamed stream": func(c *change) subjectMove {
		return subjectMove{before: []jetstream.StreamConfig{c.queue("", "b")}, after: []jetstream.StreamConfig{c.queue("-NEW", "b")}}
	},
	"to a new stream": func(c *change) subjectMove {
		return subjectMove{
			before: []jetstream.StreamConfig{c.queue("", "a", "b")},
			after:  []jetstream.StreamConfig{c.queue("", "a"), c.queue("-NEW", "b")},
		}
	},
	"to an existing stream": func(c *change) subjectMove {
		return subjectMove{
			before: []jetstream.StreamConfig{c.queue("", "a", "b"), c.queue("-OTHER", "c")},
			after:  []jetstream.StreamConfig{c.queue("", "a"), c.queue("-OTHER", "b", "c")},
		}
	},
}

// fill publishes ten messages on the subject .b with the configuration from before the move. If the destination stream
// already exists, fill also publishes one message to it and then purges it, so that the destination's ledger has a
// finished batch that is newer than the ten messages.
func (c *change) fill(m subjectMove) {
	c.t.Helper()
	stop := c.runs(m.before...)
	c.exec(`INSERT INTO jetbox.outbox (subject, payload) SELECT $1, to_json(i) FROM generate_series(0, 9) i`, c.prefix+".b")
	c.waitCaughtUp()
	if len(m.before) > 1 {
		c.exec(`INSERT INTO jetbox.outbox (subject, payload) VALUES ($1, '0')`, c.prefix+".c")
		c.waitCaughtUp()
		c.purge(m.to())
	}
	stop()
}

// consume creates a consumer for the subject .b that has its inbox in the test's database.
func (c *change) consume(stream string) jetstream.Consumer {
	c.t.Helper()
	var consumer jetstream.Consumer
	testenv.Eventually(c.t, "stream "+stream+" to accept a consumer", func() bool {
		var err error
		consumer, err = c.js.CreateConsumer(c.t.Context(), stream, jetstream.ConsumerConfig{Durable: "w", FilterSubject: c.prefix + ".b"})
		return err == nil
	})
	c.exec(`SELECT jetbox.see_consumer($1, 'w')`, stream)
	return consumer
}

// finish processes messages until all ten are in the inbox and the relay has compared the whole ledger with the inbox. It
// then checks how many messages the stream's consumer has received in total.
func (c *change) finish(consumer jetstream.Consumer, wantDelivered uint64) {
	c.t.Helper()
	const finishedSQL = `SELECT (SELECT count(*) = 10 FROM jetbox.inbox)
		AND EXISTS (SELECT FROM jetbox.consumer WHERE confirmed = (SELECT max(seq) FROM jetbox.relay_batch b WHERE b.stream = consumer.stream))`
	testenv.Eventually(c.t, "all messages to be processed and compared", func() bool {
		c.process(consumer, 10)
		return ask[bool](c.lab, finishedSQL)
	})
	info, err := consumer.Info(c.t.Context())
	if err != nil {
		c.t.Fatal(err)
	}
	if got := info.Delivered.Consumer + info.NumPending; got != wantDelivered {
		c.t.Errorf("the consumer has received %d messages, want %d", got, wantDelivered)
	}
}

func (c *change) purge(name string) {
	c.t.Helper()
	stream, err := c.js.Stream(c.t.Context(), name)
	if err == nil {
		err = stream.Purge(c.t.Context())
	}
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *change) deleteStream(name string) {
	c.t.Helper()
	if err := c.js.DeleteStream(c.t.Context(), name); err != nil {
		c.t.Fatal(err)
	}
}

// moveAndProcessFour moves the ten messages, and processes four of them after the relay has seen their consumer.
func (c *change) moveAndProcessFour(m subjectMove) (consumer jetstream.Consumer, stop func()) {
	c.t.Helper()
	stop = c.runs(m.after...)
	c.holds(m.after[len(m.after)-1], "b")
	consumer = c.consume(m.to())
	testenv.Eventually(c.t, "the relay to see the consumer", func() bool {
		return ask[bool](c.lab, `SELECT confirmed IS NOT NULL FROM jetbox.consumer`)
	})
	c.process(consumer, 4)
	return consumer, stop
}

func TestRelay_DeliversEachMovedMessageOnceWhicheverStreamLosesIt(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	losses := map[string]func(*change, subjectMove){
		"nothing is lost": func(c *change, m subjectMove) {
			consumer, _ := c.moveAndProcessFour(m)
			c.finish(consumer, 10)
		},
		"the new stream is purged": func(c *change, m subjectMove) {
			consumer, _ := c.moveAndProcessFour(m)
			c.purge(m.to())
			c.finish(consumer, 10)
		},
		"the new stream is deleted": func(c *change, m subjectMove) {
			_, stop := c.moveAndProcessFour(m)
			stop()
			c.deleteStream(m.to())
			c.runs(m.after...)
			c.finish(c.consume(m.to()), 6)
		},
		"the old stream is purged before the move": func(c *change, m subjectMove) {
			c.purge(m.from())
			c.runs(m.after...)
			c.finish(c.consume(m.to()), 10)
		},
		"the old stream is deleted before the move": func(c *change, m subjectMove) {
			c.deleteStream(m.from())
			c.runs(m.after...)
			c.finish(c.consume(m.to()), 10)
		},
	}
	for moveName, newMove := range subjectMoves {
		t.Run(moveName, func(t *testing.T) {
			t.Parallel()
			// The cases spend their time waiting for the relay's periodic checks, so they run concurrently regardless of -parallel.
			var cases sync.WaitGroup
			for lossName, lose := range losses {
				cases.Go(func() {
					t.Run(lossName, func(t *testing.T) {
						c := &change{lab: newLab(t)}
						m := newMove(c)
						c.fill(m)
						lose(c, m)
					})
				})
			}
			cases.Wait()
		})
	}
}

// The subject moves to an idle stream. While the relay is running, it records an idle stream's position only every 10 seconds.
func TestRelay_DoesNotAlsoRepublishMovedMessagesAfterAGracefulStop(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := &change{lab: newLab(t)}
	m := subjectMoves["to an existing stream"](c)
	stop := c.runs(m.before...)
	testenv.Eventually(t, "both streams to record a position", func() bool {
		return ask[int](c.lab, `SELECT count(DISTINCT stream) FROM jetbox.relay_batch`) == 2
	})
	c.exec(`INSERT INTO jetbox.outbox (subject, payload) SELECT $1, to_json(i) FROM generate_series(0, 9) i`, c.prefix+".b")
	c.waitCaughtUp()
	for range 2 { // wait for two polls, because the start of the second proves that the reader has processed the first
		since := ask[time.Time](c.lab, `SELECT clock_timestamp()`)
		testenv.Eventually(t, "both streams to be polled", func() bool {
			c.exec(`SELECT jetbox.announce()`)
			return ask[bool](c.lab, `SELECT count(*) = 2 FROM pg_stat_activity
				WHERE datname = current_database() AND application_name = 'jetbox relay reader' AND query_start > $1`, since)
		})
	}
	stop()
	c.runs(m.after...)
	c.finish(c.consume(m.to()), 10)
}

func TestRelay_DeliversAMessageOnceAfterItHasMovedAwayAndBack(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for name, newMove := range subjectMoves {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := &change{lab: newLab(t)}
			m := newMove(c)
			c.fill(m)
			consumer := c.consume(m.from())
			c.exec(`UPDATE jetbox.consumer SET confirmed = 0, filters = $1`, []string{c.prefix + ".b"})
			stop := c.runs(m.after...)
			c.holds(m.after[len(m.after)-1], "b")
			c.holds(jetstream.StreamConfig{Name: m.from()}) // the move is complete only when the old stream is empty
			stop()
			c.runs(m.before...)
			testenv.Eventually(t, "the first batch to be compared", func() bool {
				return ask[bool](c.lab, `SELECT confirmed > 0 FROM jetbox.consumer`)
			})
			if n := ask[int](c.lab, `SELECT count(*) FROM jetbox.outbox WHERE resend`); n > 0 {
				t.Errorf("%d messages were republished, although the stream still has them", n)
			}
			c.finish(consumer, 10)
		})
	}
}
