package subscription

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/wait"
)

const (
	batchMessages = 2000
	batchBytes    = 4 << 20
	pullFor       = 4 * time.Second // how long a request waits for messages
	// silenceLimit is how long NATS may send nothing at all. It answers every request by the time that the request expires.
	silenceLimit = pullFor + 3*time.Second
	// noTier is the error that NATS returns if the account has no resource tier for the requested number of replicas.
	noTier = 10120
)

var (
	errDisconnected = errors.New("the connection to NATS was lost")
	errSilent       = errors.New("NATS has not answered a request for messages")
)

// temporary creates a consumer that NATS keeps in memory, and deletes when it is no longer used. cfg says where it starts.
func temporary(ctx context.Context, stream jetstream.Stream, cfg jetstream.ConsumerConfig) (jetstream.Consumer, error) {
	cfg.AckPolicy, cfg.MemoryStorage, cfg.Replicas = jetstream.AckNonePolicy, true, 1
	cfg.InactiveThreshold = min(time.Minute, cmp.Or(stream.CachedInfo().Config.ConsumerLimits.InactiveThreshold, time.Minute))
	cfg.Metadata = map[string]string{streams.SubscriberKey: "true"}
	consumer, err := stream.CreateConsumer(ctx, cfg)
	if e, ok := errors.AsType[*jetstream.APIError](err); ok && e.ErrorCode == noTier {
		cfg.Replicas = stream.CachedInfo().Config.Replicas
		consumer, err = stream.CreateConsumer(ctx, cfg)
	}
	if err != nil {
		return nil, fmt.Errorf("create a temporary consumer: %w", err)
	}
	return consumer, nil
}

func fromSequence(sequence uint64) jetstream.ConsumerConfig {
	return jetstream.ConsumerConfig{DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: sequence}
}

// receive delivers the messages of stream from the given sequence on, until release is called. It calls fail if NATS
// refuses a request or stops answering, or if the messages might no longer come from the same stream.
//
// It sends its own requests, because the consumers of nats.go hide refusals, mistake an empty event with a Status header
// for a control message, and silently continue in a stream that was replaced.
func receive(ctx context.Context, fail func(error), nc *nats.Conn, apiPrefix string, stream jetstream.Stream, from uint64) (_ <-chan *nats.Msg, release func(), _ error) {
	lost := nc.StatusChanged(nats.RECONNECTING, nats.CLOSED)
	consumer, err := temporary(ctx, stream, fromSequence(from))
	if err != nil {
		return nil, nil, err
	}
	if nc.Stats().Reconnects > 0 { // the stream may have been replaced since the position was checked against it
		return nil, nil, errDisconnected
	}
	info, prefix := consumer.CachedInfo(), strings.TrimSuffix(cmp.Or(apiPrefix, jetstream.DefaultAPIPrefix), ".")
	r := &receiver{
		nc: nc, lost: lost, knownErr: nc.LastError(), next: prefix + ".CONSUMER.MSG.NEXT." + info.Stream + "." + info.Name, inbox: nc.NewInbox(),
		pull: streams.PullWithin(info.Config, nc.MaxPayload(), 2*batchMessages, pullFor),
		in:   make(chan *nats.Msg, 3*batchMessages), out: make(chan *nats.Msg, batchMessages),
	}
	if _, err := nc.ChanSubscribe(r.inbox+".*", r.in); err != nil { // the subscription ends with the connection
		return nil, nil, fmt.Errorf("receive messages: %w", err)
	}
	ctx, stop := context.WithCancel(ctx)
	go func() {
		var err error
		for n := 0; err == nil; n++ {
			err = r.request(ctx, r.inbox+"."+strconv.Itoa(n))
		}
		fail(fmt.Errorf("receive messages: %w", err))
	}()
	return r.out, func() {
		stop()
		deleteConsumer(ctx, stream, consumer)
	}, nil
}

// receiver moves the messages of a consumer to a channel, with one request at a time.
type receiver struct {
	nc          *nats.Conn
	lost        <-chan nats.Status
	next, inbox string // the subject for requests, and the prefix of their reply subjects
	pull        streams.Pull
	knownErr    error // the connection's last error before the first request
	accepted    bool  // the server has not objected to the first request
	in, out     chan *nats.Msg
	buffered    int // the bytes that were sent to out since it was last empty
}

// request asks for messages, and forwards them until the request is used up or has expired.
func (r *receiver) request(ctx context.Context, reply string) error {
	body, err := json.Marshal(r.pull)
	if err == nil {
		err = r.nc.PublishRequest(r.next, reply, body)
	}
	if err == nil && !r.accepted {
		// The server reports a missing permission or too many subscriptions before it answers the flush.
		if r.accepted = r.nc.FlushTimeout(silenceLimit) == nil; !errors.Is(r.nc.LastError(), r.knownErr) {
			return r.nc.LastError()
		}
	}
	silence := time.NewTimer(silenceLimit)
	defer silence.Stop()
	for left := r.pull; err == nil && left.Batch > 0 && left.MaxBytes > 0; silence.Reset(silenceLimit) {
		select {
		case m := <-r.in:
			if m.Reply != "" { // only a message from the stream has a subject for its acknowledgement
				left.Batch, left.MaxBytes = left.Batch-1, left.MaxBytes-m.Size()
				err = r.forward(ctx, m)
			} else if m.Subject == reply { // otherwise it is about an earlier request
				return refusal(m.Header, left.Batch < r.pull.Batch)
			}
		case <-silence.C:
			return errSilent
		case <-r.lost:
			return errDisconnected
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return err
}

// refusal returns nil if a status message only says that a request has ended normally.
func refusal(h nats.Header, receivedAny bool) error {
	status, description := h.Get("Status"), h.Get("Description")
	switch {
	case status == "408", description == "Batch Completed", description == "Message Size Exceeds MaxBytes" && receivedAny:
		return nil
	case status == "503":
		description = "the temporary consumer no longer exists"
	}
	return fmt.Errorf("NATS has refused a request: %s (status %s)", description, status)
}

// forward sends m to r.out. It waits while the channel holds more than about a batch's worth of bytes.
func (r *receiver) forward(ctx context.Context, m *nats.Msg) error {
	for r.buffered >= batchBytes && len(r.out) > 0 {
		if !wait.Sleep(ctx, time.Millisecond) { // poll, because a channel cannot signal that it has become empty
			return ctx.Err()
		}
	}
	if r.nc.Stats().Reconnects > 0 {
		return errDisconnected
	}
	if len(r.out) == 0 {
		r.buffered = 0
	}
	r.buffered += len(m.Data)
	select {
	case r.out <- m:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func deleteConsumer(ctx context.Context, stream jetstream.Stream, c jetstream.Consumer) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 500*time.Millisecond)
	defer cancel()
	// If the deletion fails, the consumer expires by itself.
	_ = stream.DeleteConsumer(ctx, c.CachedInfo().Name)
}

// peek returns the initial state of a consumer that starts where cfg says.
func peek(ctx context.Context, stream jetstream.Stream, cfg jetstream.ConsumerConfig) (*jetstream.ConsumerInfo, error) {
	consumer, err := temporary(ctx, stream, cfg)
	if err != nil {
		return nil, err
	}
	defer deleteConsumer(ctx, stream, consumer)
	return consumer.CachedInfo(), nil
}

// sequenceBefore returns the sequence of the last message that was stored before t.
func sequenceBefore(ctx context.Context, stream jetstream.Stream, t time.Time) (uint64, error) {
	info, err := peek(ctx, stream, jetstream.ConsumerConfig{DeliverPolicy: jetstream.DeliverByStartTimePolicy, OptStartTime: &t})
	if err != nil {
		return 0, err
	}
	return info.Delivered.Stream, nil
}
