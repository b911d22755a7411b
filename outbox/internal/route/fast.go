package route

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"
)

// fastRoute is a client of fast-ingest batches (ADR-50, server 2.14 and newer). It does not wait for each ack. The
// server stops at the first gap or error, so it always stores the first part, in order.
//
// The protocol lives in reply subjects: <inbox>.<batch>.<flow>.fail.<i>.<op>.$FI.
type fastRoute struct{ *inbox }

const (
	// fastFlow is how many messages the server may store before it acks, and fastWindow how many may be
	// without an ack. Wider windows give nothing (nats-server 2.15).
	fastFlow   = 500
	fastWindow = 2000
)

func (*fastRoute) String() string { return "fast" }

func (f *fastRoute) publish(ctx context.Context, msgs []*nats.Msg) (stored int, seq uint64, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, 2*ackTimeout, errNoAck)
	defer cancel()
	// The server knows a batch by this token alone. With an old one, the open batch of another session would go on.
	b := &fastBatch{route: f, prefix: f.newPrefix()}
	if err := b.send(ctx, msgs); err != nil {
		return min(max(b.acked, b.count), len(msgs)), b.seq, fmt.Errorf("fast batch: %w", err)
	}
	return len(msgs), b.seq, nil
}

// fastBatch is one batch in flight.
type fastBatch struct {
	route  *fastRoute
	prefix string
	ended  bool
	acked  int    // first messages that are stored for certain
	count  int    // what the terminal ack says is stored
	seq    uint64 // the stream's, from the terminal ack
	err    error  // what the server said is wrong
}

func (b *fastBatch) send(ctx context.Context, msgs []*nats.Msg) error {
	base := b.prefix + strconv.Itoa(fastFlow) + ".fail."
	for i, m := range msgs {
		op := "1" // append
		switch i {
		case 0:
			op = "0" // start
		case len(msgs) - 1:
			op = "2" // commit
		}
		m.Reply = base + strconv.Itoa(i+1) + "." + op + ".$FI"
		if err := b.route.nc.PublishMsg(m); err != nil {
			return err
		}
		for b.acked+fastWindow <= i+1 {
			if err := b.receive(ctx); err != nil {
				return err
			}
		}
	}
	for !b.ended {
		if err := b.receive(ctx); err != nil {
			return err
		}
	}
	if b.count != len(msgs) {
		return fmt.Errorf("the server stored only %d of %d messages", b.count, len(msgs))
	}
	return nil
}

// receive takes one reply. It returns the server's error only with the terminal ack, which says what is stored.
func (b *fastBatch) receive(ctx context.Context) error {
	select {
	case m := <-b.route.replies:
		if strings.HasPrefix(m.Subject, b.prefix) { // else of a batch that was given up
			b.reply(m.Data)
		}
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if b.err != nil && b.ended {
		return b.err
	}
	return nil
}

// reply reads an ack, a gap, an error about one message, or the terminal ack, which has no type.
func (b *fastBatch) reply(data []byte) {
	r, err := parseReply(data)
	if err != nil {
		b.err, b.ended = err, true
		return
	}
	switch {
	case r.Type == "ack":
		b.acked = max(b.acked, int(r.Seq))
	case r.Error != nil && b.err == nil:
		b.err = r.Error
	case r.Type == "gap" && b.err == nil:
		b.err = errors.New("the server reported a gap in the batch")
	}
	if r.Type == "" {
		b.ended, b.count, b.seq = true, r.Count, r.Seq
		if stranger := b.route.home.check(r.Stream, r.Domain); r.Error == nil && stranger != nil {
			b.acked, b.count, b.seq, b.err = 0, 0, 0, stranger
		}
		if r.Batch == "" && b.err == nil { // the ack of an ordinary message
			b.err = errNoBatches
		}
	}
}
