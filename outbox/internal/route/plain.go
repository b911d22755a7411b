package route

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/job/wire"
)

// plainRoute publishes to any server, with many messages in flight, but never two of one key: so it keeps their order.
// It is the only publishing method that works if other streams acknowledge the messages too.
type plainRoute struct {
	*inbox
	fresh    int   // messages that the stream did not have before
	stranger error // set once another stream has acknowledged a message
}

// plainWindow is how many messages may be in flight.
const plainWindow = 256

func (*plainRoute) String() string { return "plain" }

// independent counts the first messages of which no two share a key.
func independent(msgs []*nats.Msg) int {
	keys := make(map[string]bool, plainWindow)
	for i, m := range msgs {
		key := m.Header.Get(wire.KeyHeader)
		if i == plainWindow || (key != "" && keys[key]) {
			return i
		}
		keys[key] = true
	}
	return len(msgs)
}

// publish sends the leading messages that can be in flight together, and returns how many were stored before the first failure.
func (p *plainRoute) publish(ctx context.Context, msgs []*nats.Msg) (stored int, seq uint64, err error) {
	prefix := p.newPrefix()
	var sent []string // the reply subjects
	for i, m := range msgs[:independent(msgs)] {
		to := prefix + strconv.Itoa(i)
		if err = p.nc.PublishMsg(&nats.Msg{Subject: m.Subject, Reply: to, Header: m.Header, Data: m.Data}); err != nil {
			break
		}
		sent = append(sent, to)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, ackTimeout, errNoAck)
	defer cancel()
	results := make(map[string]*result, len(sent)) // by reply subject, because replies can arrive in any order
	for i, to := range sent {
		for results[to] == nil {
			select {
			case m := <-p.replies:
				if strings.HasPrefix(m.Subject, prefix) && results[m.Subject] == nil {
					results[m.Subject] = p.read(m.Data)
				}
			case <-ctx.Done():
				results[to] = &result{err: context.Cause(ctx)}
			}
		}
		r := results[to]
		if r.err != nil {
			return i, seq, fmt.Errorf("publish: %w", r.err)
		}
		seq = max(seq, r.Seq)
		if !r.Duplicate {
			p.fresh++
		}
	}
	return len(sent), seq, err
}

// result is the outcome of publishing one message.
type result struct {
	reply
	err error
}

// read parses a reply. It returns nil if the reply is from another stream.
func (p *plainRoute) read(data []byte) *result {
	r, err := parseReply(data)
	if r.Error != nil {
		err = r.Error
	}
	if err != nil { // an error reply has no domain, and does not always name the stream
		r.Stream, r.Domain = cmp.Or(r.Stream, p.home.Stream), p.home.Domain
	}
	if stranger := p.home.check(r.Stream, r.Domain); stranger != nil {
		p.stranger = stranger
		return nil
	}
	return &result{r, err}
}
