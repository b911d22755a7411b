package route

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// Home identifies the stream that must store the messages. The zero value accepts any stream.
//
// A leaf node may have its own JetStream with a stream on the same subjects. Both streams then store and acknowledge
// each message, and a JetStream client normally accepts whichever acknowledgement arrives first.
type Home struct{ Stream, Domain string }

var errStranger = errors.New("the messages were acknowledged by another stream")

// check returns errStranger if an acknowledgement is from another stream.
func (h Home) check(stream, domain string) error {
	if h.Stream == "" || h.Stream == stream && h.Domain == domain {
		return nil
	}
	return fmt.Errorf("%w: stream %s in domain %q has the same subjects", errStranger, stream, domain)
}

// homeRoute publishes without batches when other streams also store the messages. It waits for the acknowledgement from
// the right stream.
type homeRoute struct {
	nc      *nats.Conn
	home    Home
	inbox   string
	replies chan *nats.Msg
	acks    *nats.Subscription
}

func newHomeRoute(nc *nats.Conn, home Home) (r *homeRoute, err error) {
	r = &homeRoute{nc: nc, home: home, inbox: nc.NewInbox(), replies: make(chan *nats.Msg, 8*plainWindow)}
	if r.acks, err = nc.ChanSubscribe(r.inbox+".>", r.replies); err != nil {
		return nil, fmt.Errorf("subscribe to acknowledgements: %w", err)
	}
	return r, nil
}

func (*homeRoute) String() string { return "plain, with overlapping streams" }

func (r *homeRoute) publish(ctx context.Context, msgs []*nats.Msg) (stored int, seq uint64, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, ackTimeout, errors.New("timed out waiting for an acknowledgement"))
	defer cancel()
	msgs = msgs[:independent(msgs)]
	// The prefix is unique, so that late replies to an earlier call are ignored.
	prefix := r.inbox + "." + rand.Text() + "."
	for i, m := range msgs {
		m.Reply = prefix + strconv.Itoa(i)
		err = r.nc.PublishMsg(m)
		m.Reply = ""
		if err != nil {
			msgs = msgs[:i]
			break
		}
	}
	seq, answers := r.collect(ctx, prefix, len(msgs))
	for i, answer := range answers {
		if answer != nil {
			return i, seq, fmt.Errorf("publish: %w", answer)
		}
	}
	return len(msgs), seq, err
}

// collect waits for the stream's replies to n messages, and returns one error per message. The error is nil if the
// message was stored.
func (r *homeRoute) collect(ctx context.Context, prefix string, n int) (seq uint64, answers []error) {
	answers = make([]error, n)
	waiting := make(map[string]int, n)
	for i := range answers {
		waiting[strconv.Itoa(i)] = i
	}
	for len(waiting) > 0 {
		select {
		case m := <-r.replies:
			number, ours := strings.CutPrefix(m.Subject, prefix)
			i, open := waiting[number]
			if !ours || !open {
				continue
			}
			last, err := r.read(m.Data)
			if errors.Is(err, errStranger) {
				continue
			}
			delete(waiting, number)
			seq, answers[i] = max(seq, last), err
		case <-ctx.Done():
			for _, i := range waiting {
				answers[i] = context.Cause(ctx)
			}
			return seq, answers
		}
	}
	return seq, answers
}

func (r *homeRoute) read(data []byte) (seq uint64, err error) {
	var ack struct {
		jetstream.PubAck
		Error *jetstream.APIError `json:"error"`
	}
	if len(data) == 0 {
		return 0, nats.ErrNoResponders
	}
	if err := json.Unmarshal(data, &ack); err != nil {
		return 0, fmt.Errorf("unexpected reply: %w", err)
	}
	if ack.Error != nil { // an error reply has no domain, and does not always name the stream
		return 0, cmp.Or(Home{Stream: r.home.Stream}.check(cmp.Or(ack.Stream, r.home.Stream), ""), error(ack.Error))
	}
	return ack.Sequence, r.home.check(ack.Stream, ack.Domain)
}
