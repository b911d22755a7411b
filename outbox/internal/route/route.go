// Package route stores messages in one JetStream stream, in order, by the way that is cheapest there: fast-ingest
// batches, atomic batches, or one message at a time.
package route

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// way stores messages in one stream, in order. It returns how many of the first are stored for certain, and the
// stream's sequence then. With an error, the others may be stored. Without one, they are not: call again.
//
// A new way to publish is one more type with these two methods, and a line in New.
type way interface {
	publish(ctx context.Context, msgs []*nats.Msg) (stored int, seq uint64, err error)
	String() string
}

// ackTimeout ends the wait for a PubAck. A message without an ack is published again.
const ackTimeout = 5 * time.Second

// Route publishes to one stream. Fast-ingest batches are cheaper if the server syncs now and then, and atomic ones if
// it syncs always. No client can ask the server, so Route measures.
type Route struct {
	plain *plainRoute
	bulk  []*measured
	used  *measured // for the last batch
	fast  way       // of bulk, for fast-ingest batches; nil: there are none
	// alone is how many new messages the plain way has to store before the next batch: one
	// was refused, and only the plain way tells for which message.
	alone int
	// doubt is how many new messages have to be stored before the next fast-ingest batch. An
	// earlier pipeline may have so many in flight, and in a replicated stream such a batch
	// acknowledges their duplicates too early (nats-server 2.15.2). An atomic one refuses them.
	doubt int
	// room is how many messages are sent at once after the stream was full, and 0 if it was not. An atomic batch beyond its
	// limits is refused as a whole, also by an empty stream, and what a full stream refuses is sent in vain.
	room int

	// Dropped is called when the server refuses a way that the stream's configuration allows.
	Dropped func(way string, err error)
}

// measured is a way and what a message costs by it.
type measured struct {
	way
	cost time.Duration
}

const (
	// atomicStart is what each atomic batch costs: the server makes a file store for it (nats-server 2.15.2).
	atomicStart = 3 * time.Millisecond
	// bulkSize is how many messages the plain way sends in that time. Fewer are not worth a batch.
	bulkSize = 64
	// fade is by which part the cost of an unused way becomes less with each batch: so it gets another chance.
	fade = 128
)

// New returns the route to a stream that exists, as its configuration says. Domain is that of its JetStream.
func New(nc *nats.Conn, cfg jetstream.StreamConfig, domain string) (*Route, error) {
	js, err := jetstream.New(nc)
	if err != nil {
		return nil, fmt.Errorf("open JetStream: %w", err)
	}
	home := Home{Stream: cfg.Name, Domain: domain}
	in, err := newInbox(nc, home)
	if err != nil {
		return nil, err
	}
	r := &Route{plain: &plainRoute{inbox: in}, Dropped: func(string, error) {}}
	if cfg.AllowBatchPublish {
		fast := &fastRoute{in}
		r.bulk, r.fast = append(r.bulk, &measured{way: fast}), fast
		if cfg.Replicas > 1 {
			r.doubt = fastWindow + plainWindow
		}
	}
	if cfg.AllowAtomicPublish {
		r.bulk = append(r.bulk, &measured{&atomicRoute{js: js, most: atomicRows, home: home}, atomicStart / bulkSize})
	}
	return r, nil
}

// Close ends the subscription to the server's acks.
func (r *Route) Close() {
	_ = r.plain.acks.Unsubscribe() // or the connection is closed, which is as good
}

// String names the batches in use, or plain.
func (r *Route) String() string {
	if len(r.bulk) == 0 {
		return r.plain.String()
	}
	return cheapest(r.bulk).String()
}

const (
	leastRoom = 32
	mostRoom  = 8192 // beyond it, the stream is as good as one without limits
)

// Publish stores the first of msgs, as a way does. An error of the class BadMessage is about the message after them. After
// one of the class BackPressure, the others can be published again.
func (r *Route) Publish(ctx context.Context, msgs []*nats.Msg) (stored int, seq uint64, err error) {
	if r.room > 0 {
		msgs = msgs[:min(len(msgs), r.room)]
	}
	stored, seq, err = r.publish(ctx, msgs)
	switch {
	case Classify(err) == BackPressure:
		withoutBatch(msgs[stored:])
		r.room = max(stored, leastRoom)
	case r.room > mostRoom:
		r.room = 0
	case err == nil && stored == r.room: // one that was not full stays at 0
		r.room *= 2
	}
	return stored, seq, err
}

func (r *Route) publish(ctx context.Context, msgs []*nats.Msg) (stored int, seq uint64, err error) {
	if r.plain.stranger != nil && len(r.bulk) > 0 { // the acks of batches are unreliable if another stream sends them too
		r.bulk = nil
		r.Dropped("all batches", r.plain.stranger)
	}
	ways := r.bulk
	if r.doubt > 0 {
		ways = slices.DeleteFunc(slices.Clone(ways), func(m *measured) bool { return m.way == r.fast })
	}
	if len(msgs) < bulkSize || len(ways) == 0 || r.alone > 0 {
		r.plain.fresh = 0
		stored, seq, err = r.plain.publish(ctx, msgs)
		r.alone, r.doubt = max(r.alone-r.plain.fresh, 0), max(r.doubt-r.plain.fresh, 0)
		return stored, seq, err
	}
	best := cheapest(ways)
	if best != r.used && r.used != nil { // it may cost much more than it did
		msgs = msgs[:bulkSize]
	}
	r.used = best
	start := time.Now()
	stored, seq, err = best.publish(ctx, msgs)
	dropped := takesNoBatches(err)
	if dropped { // go on without this way
		r.bulk, r.used = slices.DeleteFunc(r.bulk, func(m *measured) bool { return m == best }), nil
		r.Dropped(best.String(), err)
	}
	if errors.Is(err, errStranger) { // the intended stream may have stored these messages, in which case it treats a resend as a duplicate
		r.plain.stranger, dropped = err, true
	}
	if class := Classify(err); dropped || class == BadMessage || class == WholeBatch {
		withoutBatch(msgs[stored:])
		r.alone = bulkSize
		return stored, seq, nil
	}
	if err == nil {
		for _, m := range r.bulk {
			m.cost -= m.cost / fade
		}
		best.cost = time.Since(start) / time.Duration(stored)
		r.doubt = max(r.doubt-stored, 0)
	}
	return stored, seq, err
}

func cheapest(ways []*measured) *measured {
	return slices.MinFunc(ways, func(a, b *measured) int { return cmp.Compare(a.cost, b.cost) })
}
