package repair

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/streams"
)

// When a work queue is removed from jetbox.yaml, the relay moves its messages to the declared streams. These messages
// are recorded only in the old stream's ledger, so the checks of the new stream do not notice if it loses them. The relay
// therefore compares the old stream's ledger with the inboxes, as soon as the workers have passed the moved messages.

// move identifies the messages that one stream has received from a removed work queue.
type move struct{ from, to string }

// queueConsumersSQL lists the consumers of the declared work queues that have had a worker during the last day.
const queueConsumersSQL = `
SELECT c.stream, c.name FROM jetbox.consumer c JOIN jetbox.relay_stream s ON s.name = c.stream
WHERE s.queue AND c.seen_at > now() - interval '1 day'`

// afterMove returns the part of a removed work queue that can be compared although the stream still exists. ok is false
// until all of its messages have been moved, and the consumers of the declared work queues have passed them.
//
// Only the subjects of these consumers are compared, because other consumers have no inbox in this database.
func (c *Comparison) afterMove(ctx context.Context, old confirmed) (s settled, ok bool, err error) {
	info, err := streams.Info(ctx, c.JS, old.Stream)
	if err != nil || info.State.Msgs > 0 || info.Config.Retention != jetstream.WorkQueuePolicy {
		return s, false, err
	}
	consumers, err := database.Collect[struct{ Stream, Name string }](ctx, c.Conn, "list the consumers of work queues", queueConsumersSQL)
	if err != nil {
		return s, false, err
	}
	if c.movedUpTo == nil {
		c.movedUpTo = map[move]int64{}
	}
	s = old.former()
	s.stream.Config.MaxAge = info.Config.MaxAge
	var carried []string
	for _, consumer := range consumers {
		now, err := c.settled(ctx, confirmed{Stream: consumer.Stream, Name: consumer.Name})
		if errors.Is(err, jetstream.ErrConsumerNotFound) { // another consumer has replaced it
			continue
		}
		if errors.Is(err, jetstream.ErrStreamNotFound) { // the stream is about to be created
			return s, false, nil
		}
		if err != nil {
			return s, false, err
		}
		m := move{old.Stream, consumer.Stream}
		if _, known := c.movedUpTo[m]; !known {
			c.movedUpTo[m] = int64(now.stream.State.LastSeq)
		}
		if now.upTo < c.movedUpTo[m] {
			return s, false, nil
		}
		if len(now.filters) == 0 {
			now.filters = []string{">"}
		}
		s.filters, carried = append(s.filters, now.filters...), append(carried, streams.Carried(now.stream.Config)...)
	}
	// The subject must have belonged to the old stream, and must now belong to one of the work queues.
	s.had = new("^(?=" + *old.Took + ")(?:" + streams.Pattern(carried) + ")")
	return s, len(carried) > 0, nil
}
