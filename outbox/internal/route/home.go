package route

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// Home identifies the stream that must store the messages. The zero value accepts any stream.
//
// A leaf node may have its own JetStream with a stream on the same subjects. Both streams then store and acknowledge
// each message, and a JetStream client normally accepts whichever acknowledgement arrives first.
type Home struct{ Stream, Domain string }

var (
	errStranger = errors.New("the messages were acknowledged by another stream")
	errNoAck    = errors.New("timed out waiting for an acknowledgement")
)

// check returns errStranger if an acknowledgement is from another stream.
func (h Home) check(stream, domain string) error {
	if h.Stream == "" || h.Stream == stream && h.Domain == domain {
		return nil
	}
	return fmt.Errorf("%w: stream %s in domain %q has the same subjects", errStranger, stream, domain)
}

// inbox receives the server's replies to published messages, until acks is unsubscribed.
type inbox struct {
	nc      *nats.Conn
	home    Home
	replies chan *nats.Msg
	acks    *nats.Subscription
}

func newInbox(nc *nats.Conn, home Home) (in *inbox, err error) {
	// The channel also has room for the replies to an abandoned batch, and for those of other streams.
	in = &inbox{nc: nc, home: home, replies: make(chan *nats.Msg, fastWindow+8*plainWindow)}
	if in.acks, err = nc.ChanSubscribe(nc.NewInbox()+".>", in.replies); err != nil {
		return nil, fmt.Errorf("subscribe to acknowledgements: %w", err)
	}
	return in, nil
}

// newPrefix returns a unique prefix for reply subjects, so that late replies to earlier messages are ignored.
func (in *inbox) newPrefix() string {
	return strings.TrimSuffix(in.acks.Subject, ">") + rand.Text() + "."
}

// reply is the server's answer to a message or to a fast-ingest batch.
type reply struct {
	Type      string              `json:"type"` // "ack", "gap" or "err" within a batch, and empty for a terminal ack
	Error     *jetstream.APIError `json:"error"`
	Seq       uint64              `json:"seq"`
	Count     int                 `json:"count"`
	Batch     string              `json:"batch"`
	Stream    string              `json:"stream"`
	Domain    string              `json:"domain"`
	Duplicate bool                `json:"duplicate"`
}

func parseReply(data []byte) (r reply, err error) {
	if len(data) == 0 { // no stream listens: a 503 without a body
		return r, jetstream.ErrNoStreamResponse
	}
	if err := json.Unmarshal(data, &r); err != nil {
		return r, fmt.Errorf("unexpected reply: %w", err)
	}
	return r, nil
}
