package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Connection receives the messages of the durable consumer until it breaks.
type Connection struct {
	Since time.Time // when the connection was made

	cfg      Config
	conn     *nats.Conn
	consumer jetstream.Consumer
	allows   jetstream.ConsumerConfig // what the consumer had at first
	inflight *inflight
	arrived  atomic.Int64 // deliveries since Watch has looked
	patience uint64       // as the Broker had it
	strays   atomic.Bool  // one has come more often
}

// ServerID returns the ID of the NATS server, which is new each time the server starts.
func (c *Connection) ServerID() string { return c.conn.ConnectedServerId() }

// IsYoung reports whether the connection has been made in the last minute. What other connections had in hand then may
// come once more, as a new message if another server has the stream now.
func (c *Connection) IsYoung() bool { return time.Since(c.Since) < time.Minute }

// AwaitClose returns an error as soon as the connection is closed for good, or nil when ctx is done. Read notices a closed
// connection only when the worker has room for more messages.
func (c *Connection) AwaitClose(ctx context.Context) error {
	closed := c.conn.StatusChanged(nats.CLOSED)
	defer c.conn.RemoveStatusListener(closed)
	if !c.conn.IsClosed() {
		select {
		case <-closed:
		case <-ctx.Done():
			return nil
		}
	}
	if err := c.conn.LastError(); err != nil {
		return fmt.Errorf("%w: %w", ErrLost, err)
	}
	return ErrClosed
}

// ErrLost reports a connection that has failed and does not reconnect.
var ErrLost = errors.New("the connection to NATS was lost")

// Read hands deliveries to accept until ctx is done. It asks for as many as there is room for: those that wait in the
// client's own buffer would be delivered again after AckWait.
func (c *Connection) Read(ctx context.Context, accept func(*delivery.Delivery)) error {
	for {
		n := c.inflight.waitForRoom(ctx)
		if n == 0 {
			return nil
		}
		err := c.pull(ctx, n, accept)
		if errors.Is(err, nats.ErrNoResponders) || errors.Is(err, jetstream.ErrConsumerDeleted) || errors.Is(err, jetstream.ErrServerShutdown) {
			err = c.awaitConsumer(ctx) // the messages in hand go on meanwhile
		}
		if err != nil && c.conn.IsClosed() && c.conn.LastError() == nil {
			return ErrClosed
		}
		if err != nil {
			return fmt.Errorf("consume: %w", err)
		}
	}
}

// ErrClosed reports that the application has closed the connection that it had dialled: it wants the worker to dial
// again, perhaps to another server.
var ErrClosed = errors.New("the application has closed the connection to NATS")

// awaitConsumer waits until the consumer answers again: its servers choose a leader, or a worker with more subjects
// makes the consumer anew. It returns an error if the consumer or the connection has gone.
func (c *Connection) awaitConsumer(ctx context.Context) error {
	patience := 250 * time.Millisecond // a question is lost while the server that has the consumer is away
	for began := time.Now(); wait.Sleep(ctx, 100*time.Millisecond); patience = min(2*patience, 5*time.Second) {
		asking, cancel := context.WithTimeout(ctx, patience)
		_, err := c.consumer.Info(asking)
		cancel()
		gone := errors.Is(err, jetstream.ErrConsumerNotFound) || errors.Is(err, jetstream.ErrStreamNotFound)
		if err == nil || c.conn.IsClosed() || gone && time.Since(began) > time.Second {
			return err
		}
	}
	return nil
}

// pull receives n deliveries, and what the broker had sent before ctx was done or the consumer broke.
func (c *Connection) pull(ctx context.Context, n int, accept func(*delivery.Delivery)) error {
	pulling, end := context.WithCancelCause(ctx)
	defer end(nil)
	expiry := atMost(10*time.Second, c.allows.MaxRequestExpires) // Consume also asks again after a silence of this time
	consuming, err := c.consumer.Consume(func(m jetstream.Msg) { c.receive(ctx, m, accept) },
		jetstream.StopAfter(n), jetstream.PullExpiry(expiry),
		jetstream.PullMaxMessagesWithBytesLimit(atMost(n, c.allows.MaxRequestBatch), atMost(pullBytes(c.conn.MaxPayload()), c.allows.MaxRequestMaxBytes)),
		jetstream.ConsumeErrHandler(func(_ jetstream.ConsumeContext, err error) {
			if breaks(err) {
				end(err)
			}
		}))
	if err != nil {
		return err
	}
	closed := consuming.Closed()
	select {
	case <-closed:
	case <-pulling.Done():
		if ctx.Err() == nil {
			err = context.Cause(pulling)
		} else {
			c.awaitLull()
		}
	}
	consuming.Drain()
	select {
	case <-closed:
	case <-time.After(5 * time.Second): // the connection is away: nothing more comes
	}
	return err
}

// atMost returns n, or a limit below it. Zero is no limit.
func atMost[N int | time.Duration](n, limit N) N { return min(n, cmp.Or(max(limit, 0), n)) }

// awaitLull waits until the broker has sent nothing for 20 ms, for 0.2 s at most. If the subscription ended earlier,
// the broker would deliver again what it is sending now.
func (c *Connection) awaitLull() {
	for range 10 {
		before := c.arrived.Load()
		time.Sleep(20 * time.Millisecond)
		if c.arrived.Load() == before {
			return
		}
	}
}

// breaks reports what Consume cannot mend by asking again.
func breaks(err error) bool {
	return slices.ContainsFunc([]error{
		jetstream.ErrConsumerDeleted, jetstream.ErrConsumerNotFound, jetstream.ErrServerShutdown,
		jetstream.ErrBadRequest, jetstream.ErrConnectionClosed, nats.ErrConnectionClosed, nats.ErrNoResponders,
	}, func(end error) bool { return errors.Is(err, end) })
}

func (c *Connection) receive(ctx context.Context, m jetstream.Msg, accept func(*delivery.Delivery)) {
	meta, err := m.Metadata()
	if err != nil { // not from a stream: nothing to settle
		c.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "delivery without metadata ignored", slog.Any("error", err))
		return
	}
	c.arrived.Add(1)
	c.take(ctx, delivery.From(m, meta), accept)
}

func (c *Connection) take(ctx context.Context, d *delivery.Delivery, accept func(*delivery.Delivery)) {
	c.inflight.waitForBytes(ctx)
	c.inflight.add(d)
	c.cfg.Metrics.Arrived(d)
	accept(d)
}

// Source returns the deliveries that are due, at most so many, and how long to pause if those were all.
type Source func(ctx context.Context, most int) (ds []*delivery.Delivery, pause time.Duration)

// ReadFrom hands deliveries of another source to accept until ctx is done, as far as there is room for them.
func (c *Connection) ReadFrom(ctx context.Context, take Source, accept func(*delivery.Delivery)) {
	for {
		most := c.inflight.waitForRoom(ctx)
		if most == 0 {
			return
		}
		ds, pause := take(ctx, most)
		for _, d := range ds {
			c.take(ctx, d, accept)
		}
		if len(ds) < most {
			wait.Sleep(ctx, pause)
		}
	}
}

// KeepAll tells the broker, until ctx is done, that the worker works on what is in hand. If that fails, it comes again.
func (c *Connection) KeepAll(ctx context.Context) {
	c.inflight.keep(ctx, c.allows.AckWait/3, c.cfg.Metrics.AckFailures.Inc)
}

// WaitForNone returns once no message is in hand, or ctx is done.
func (c *Connection) WaitForNone(ctx context.Context) {
	c.inflight.wait(ctx, func() bool { return len(c.inflight.all) == 0 })
}

// Check returns an error while the connection is interrupted.
func (c *Connection) Check() error {
	if !c.conn.IsConnected() {
		return fmt.Errorf("connection to the broker is %v", c.conn.Status())
	}
	return nil
}

// Close closes the connection at once.
func (c *Connection) Close() { c.conn.Close() }
