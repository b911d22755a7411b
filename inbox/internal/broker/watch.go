package broker

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Errors returned by Watch. The worker must reconnect after any of them.
var (
	ErrSilent = errors.New("the consumer has pending messages but is not delivering any")
	ErrTaken  = errors.New("another worker removed this worker's subjects from the shared consumer, so this worker is adding them again")
	ErrStrays = errors.New("some messages keep being redelivered because no running worker has a handler for them, so this worker " +
		"is removing their subjects from the shared consumer")
)

// Watch polls the consumer and updates the metrics until ctx is done. It can return ErrTaken or ErrStrays. It returns
// ErrSilent if three consecutive polls find pending messages while this worker is idle and receives nothing.
func (c *Connection) Watch(ctx context.Context) error {
	for silent := 0; silent < 3; {
		if !wait.Sleep(ctx, c.allows.AckWait/3) {
			return nil
		}
		arrived := c.arrived.Swap(0)
		pending, err := c.hasPending(ctx)
		if err != nil {
			return err
		}
		if pending && arrived == 0 && len(c.inflight.list()) == 0 {
			silent++
		} else {
			silent = 0
		}
	}
	return ErrSilent
}

// hasPending reports whether the consumer has messages that NATS could deliver. It also returns true if the request
// times out although the connection is open.
func (c *Connection) hasPending(ctx context.Context) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	info, err := c.consumer.Info(ctx)
	if err != nil {
		// A deleted consumer is not reported here, because Read detects it.
		return c.conn.IsConnected() && !errors.Is(err, jetstream.ErrConsumerNotFound), nil
	}
	c.cfg.Metrics.Pending.Set(float64(info.NumPending))
	c.cfg.Metrics.AckPending.Set(float64(info.NumAckPending))
	crowded := info.NumAckPending > streams.MaxAckPending/2
	c.cfg.Crowd(crowded)
	if madeByJetbox(info.Config) && streams.Gained(streams.Filters(info.Config), c.cfg.FilterSubjects) {
		return false, ErrTaken
	}
	if madeByJetbox(info.Config) && c.strays.Load() && (crowded || c.onQueue(ctx)) {
		return false, ErrStrays
	}
	full := info.Config.MaxAckPending > 0 && info.NumAckPending >= info.Config.MaxAckPending
	return info.NumPending > 0 && !full && !info.Paused, nil
}

// onQueue reports whether the stream is a work queue. This determines when the subjects of strays are removed from the
// consumer. A work queue keeps messages that no consumer subscribes to. An interest stream drops them, even if another
// worker needs them. On a stream that is not a work queue, the subjects are therefore removed only when the strays are
// about to block all other messages.
func (c *Connection) onQueue(ctx context.Context) bool {
	js, err := streams.Open(c.conn, c.cfg.APIPrefix)
	return err == nil && isWorkQueue(ctx, js, c.cfg.Stream)
}
