package broker

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
)

// Ack acknowledges d. It must only be called once Postgres has confirmed the commit.
func (c *Connection) Ack(ctx context.Context, d *delivery.Delivery, outcome string) {
	if d.Outcome.Kind == delivery.Paused {
		c.hasParked.Store(true)
	}
	c.settle(ctx, d, outcome, d.Msg.Ack)
}

// Terminate tells NATS never to redeliver d, which has become a dead letter for the given reason.
func (c *Connection) Terminate(ctx context.Context, d *delivery.Delivery, outcome, reason string) {
	c.settle(ctx, d, outcome, func() error { return d.Msg.TermWithReason(verdict.Line(reason, 200)) })
}

// Redeliver asks NATS to redeliver d after delay.
func (c *Connection) Redeliver(ctx context.Context, d *delivery.Delivery, outcome string, delay time.Duration) {
	c.returned.add(d)
	if d.Handler == nil && d.Meta.NumDelivered > 10 && delay > delivery.Handover {
		delay = max(delay, c.returned.pace(time.Now()))
	}
	c.settle(ctx, d, outcome, func() error { return d.Msg.NakWithDelay(delay) })
}

// GiveBack asks NATS to redeliver ds after delay, without counting an attempt.
func (c *Connection) GiveBack(ctx context.Context, ds []*delivery.Delivery, delay time.Duration) {
	for _, d := range ds {
		c.Redeliver(ctx, d, delivery.OutcomeReturned, delay)
	}
}

// ReturnRetries gives back the fetched retries that are still unsettled when the connection's work has ended. NATS redelivers its own
// messages, but the lease of a retry would be renewed for as long as the worker runs.
func (c *Connection) ReturnRetries(ctx context.Context) {
	c.GiveBack(ctx, delivery.Those(c.inflight.list(), func(d *delivery.Delivery) bool { return d.IsRetry }), delivery.Handover)
}

// HasReturned reports whether this worker has returned all earlier deliveries of d to NATS. It forgets d, so it must be called
// exactly once per redelivery.
func (c *Connection) HasReturned(d *delivery.Delivery) bool {
	c.returned.mu.Lock()
	defer c.returned.mu.Unlock()
	previous := c.returned.deliveries[d.Meta.Sequence.Stream]
	delete(c.returned.deliveries, d.Meta.Sequence.Stream)
	return previous+1 == d.Meta.NumDelivered
}

// settle sends the acknowledgement for d at most once. If sending fails, NATS redelivers d, and the inbox detects the
// duplicate.
func (c *Connection) settle(ctx context.Context, d *delivery.Delivery, outcome string, tell func() error) {
	if d.Head != nil { // the message was prefetched from Postgres, so NATS expects no acknowledgement
		c.cfg.Metrics.Arrived(d)
		tell = func() error { return nil }
	} else if !c.inflight.remove(d) {
		return
	}
	d.EndSpan(ctx, outcome)
	if err := tell(); err != nil {
		c.cfg.Metrics.AckFailures.Inc()
		c.cfg.Log.LogAttrs(ctx, slog.LevelDebug, "could not send an acknowledgement to NATS", d.Attrs(err)...)
	}
	c.cfg.Metrics.Settled(d, outcome)
}

// Flush sends the buffered acknowledgements.
func (c *Connection) Flush() error {
	if !c.conn.IsConnected() {
		return nil
	}
	if err := c.conn.FlushTimeout(5 * time.Second); err != nil {
		return fmt.Errorf("flush acknowledgements: %w", err)
	}
	return nil
}
