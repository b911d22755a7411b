package subscription

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/streams"
)

var errDisconnected = errors.New("the connection to NATS was lost")

// temporary returns the configuration of a consumer that NATS keeps in memory, and deletes when it is no longer used.
func temporary() jetstream.ConsumerConfig {
	return jetstream.ConsumerConfig{
		AckPolicy: jetstream.AckNonePolicy, MemoryStorage: true, Replicas: 1, InactiveThreshold: time.Minute,
		Metadata: map[string]string{streams.SubscriberKey: "true"},
	}
}

// receive delivers the messages of stream from the given sequence on, until release is called. It calls fail if it cannot
// guarantee that they still come from the same stream. The ordered consumer of nats.go is not used, because it would silently
// continue in a stream that was replaced.
func receive(ctx context.Context, fail func(error), js jetstream.JetStream, stream jetstream.Stream, from uint64) (_ <-chan jetstream.Msg, release func(), _ error) {
	nc := js.Conn()
	lost := nc.StatusChanged(nats.RECONNECTING, nats.CLOSED)
	cfg := temporary()
	cfg.DeliverPolicy, cfg.OptStartSeq = jetstream.DeliverByStartSequencePolicy, from
	consumer, err := stream.CreateConsumer(ctx, cfg)
	if err != nil {
		return nil, nil, fmt.Errorf("create a temporary consumer: %w", err)
	}
	if nc.Stats().Reconnects > 0 {
		// The client has reconnected since the subscription's position was checked against the stream, and the stream may have
		// been replaced in the meantime.
		return nil, nil, errDisconnected
	}
	messages, err := consumer.Messages(jetstream.PullMaxMessagesWithBytesLimit(2*batchMessages, max(2*batchBytes, 2*int(nc.MaxPayload()))))
	if err != nil {
		return nil, nil, fmt.Errorf("receive messages: %w", err)
	}
	ctx, stop := context.WithCancel(ctx)
	go func() {
		select {
		case <-lost:
			fail(errDisconnected)
		case <-ctx.Done():
		}
	}()
	out := make(chan jetstream.Msg, batchMessages)
	go func() { fail(forward(ctx, messages, out)) }()
	return out, func() {
		stop()
		messages.Stop()
		deleteConsumer(ctx, stream, consumer)
	}, nil
}

// forward sends messages to out until an error occurs. It pauses while out holds more than about a batch's worth of bytes.
func forward(ctx context.Context, messages jetstream.MessagesContext, out chan<- jetstream.Msg) error {
	for bytes := 0; ; {
		m, err := messages.Next()
		if err != nil {
			return fmt.Errorf("receive messages: %w", err)
		}
		for bytes >= batchBytes && len(out) > 0 && ctx.Err() == nil {
			time.Sleep(time.Millisecond) // poll, because a channel cannot signal that it has become empty
		}
		if len(out) == 0 {
			bytes = 0
		}
		bytes += len(m.Data())
		select {
		case out <- m:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func deleteConsumer(ctx context.Context, stream jetstream.Stream, c jetstream.Consumer) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 500*time.Millisecond)
	defer cancel()
	// If the deletion fails, the consumer expires by itself.
	_ = stream.DeleteConsumer(ctx, c.CachedInfo().Name)
}

// sequenceBefore returns the sequence of the last message that was stored before t.
func sequenceBefore(ctx context.Context, stream jetstream.Stream, t time.Time) (uint64, error) {
	cfg := temporary()
	cfg.DeliverPolicy, cfg.OptStartTime = jetstream.DeliverByStartTimePolicy, &t
	consumer, err := stream.CreateConsumer(ctx, cfg)
	if err != nil {
		return 0, fmt.Errorf("create a temporary consumer: %w", err)
	}
	defer deleteConsumer(ctx, stream, consumer)
	return consumer.CachedInfo().Delivered.Stream, nil
}
