package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Connection receives the messages of the durable consumer until it breaks.
type Connection struct {
	Since time.Time // when the connection was made

	cfg      Config
	conn     *nats.Conn
	js       jetstream.JetStream
	consumer jetstream.Consumer
	created  time.Time                // when the consumer was created
	plan     plan                     // what the declarations required when the connection was made
	allows   jetstream.ConsumerConfig // the consumer's configuration when the connection was made
	inflight *inflight
	returned returned
	arrived  atomic.Int64 // the number of deliveries since Watch last checked

	backlogged atomic.Bool   // the worker holds messages that it cannot start soon
	enough     chan struct{} // signaled when backlogged or paused becomes true
	paused     atomic.Bool   // all subjects of the queue are paused
	natsPaused atomic.Bool   // the consumer is paused in NATS
	hasParked  atomic.Bool   // a message has been parked since Watch last checked
}

// Incarnation distinguishes the consumer from earlier and later consumers of the same name.
func (c *Connection) Incarnation() string { return strconv.FormatInt(c.created.UnixNano(), 10) }

// Filters returns the consumer's subjects. They are empty if it receives all subjects.
func (c *Connection) Filters() []string { return streams.Filters(c.allows) }

// ServerID returns the ID of the NATS server, which is new each time the server starts.
func (c *Connection) ServerID() string { return c.conn.ConnectedServerId() }

// IsYoung reports whether the connection is less than a minute old. During that time, NATS may redeliver messages that
// were in flight on other connections. If the stream has moved to another server, such redeliveries look like first
// deliveries.
func (c *Connection) IsYoung() bool { return time.Since(c.Since) < time.Minute }

// AwaitClose returns an error as soon as the connection is permanently closed, or nil when ctx is done. It is needed
// because Read notices a closed connection only when the worker has room for more messages.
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

// ErrLost means that the connection has failed and will not reconnect.
var ErrLost = errors.New("the connection to NATS was lost")

// Read passes deliveries to accept until ctx is done. It requests only as many as the worker has room for, because
// messages that wait in the client's buffer would be redelivered after AckWait.
func (c *Connection) Read(ctx context.Context, accept func(*delivery.Delivery)) error {
	for {
		n := c.inflight.waitForRoom(ctx, c.backlogged.Load)
		if n == 0 {
			return nil
		}
		if c.paused.Load() {
			if !wait.Sleep(ctx, watchBusy/5) {
				return nil
			}
			continue
		}
		receive := c.pull
		if c.backlogged.Load() {
			receive = c.poll
		}
		err := receive(ctx, n, accept)
		if errors.Is(err, jetstream.ErrConsumerDeleted) {
			return ErrChanged
		}
		if errors.Is(err, nats.ErrNoResponders) || errors.Is(err, jetstream.ErrServerShutdown) {
			err = c.awaitConsumer(ctx) // messages in flight keep running in the meantime
		}
		if err != nil && c.conn.IsClosed() && c.conn.LastError() == nil {
			return ErrClosed
		}
		if err != nil {
			return fmt.Errorf("receive messages: %w", err)
		}
	}
}

// ErrClosed means that the application has closed the NATS connection that it dialed for the worker. The worker should
// dial again, and may then reach another server.
var ErrClosed = errors.New("the application has closed the connection to NATS")

// awaitConsumer waits until the consumer is available again, for example after a leader election in NATS. It returns an
// error if the consumer was deleted or changed, or if the connection was closed.
func (c *Connection) awaitConsumer(ctx context.Context) error {
	patience := 250 * time.Millisecond // a short timeout, because requests are lost while the consumer's server is down
	for ; wait.Sleep(ctx, 100*time.Millisecond); patience = min(2*patience, 5*time.Second) {
		asking, cancel := context.WithTimeout(ctx, patience)
		_, err := c.info(asking)
		cancel()
		if err == nil || c.conn.IsClosed() || errors.Is(err, ErrChanged) {
			return err
		}
	}
	return nil
}

// pull receives up to n deliveries. If ctx is done, the consumer fails or the payloads reach their limit, it still receives the
// messages that NATS has already sent, because only messages in flight are kept alive.
func (c *Connection) pull(ctx context.Context, n int, accept func(*delivery.Delivery)) error {
	pulling, end := context.WithCancelCause(ctx)
	defer end(nil)
	// Consume repeats its request when it expires. A request that went through a silent server must expire before a relay on that
	// server has moved to another one. Otherwise NATS would deliver the relay's next messages to that request, and they would be stuck until
	// AckWait has passed.
	size := streams.PullWithin(c.allows, c.conn.MaxPayload(), n, wait.MaxSilence/2)
	full, draining := make(chan struct{}, 1), make(chan struct{})
	receive := func(m jetstream.Msg) {
		if c.receive(ctx, m, accept); c.inflight.isFull() {
			wait.Signal(full)
			<-draining // block until draining has begun, or Consume would request more messages
		}
	}
	consuming, err := c.consumer.Consume(receive,
		jetstream.StopAfter(n), jetstream.PullExpiry(size.Expires),
		jetstream.PullMaxMessagesWithBytesLimit(size.Batch, size.MaxBytes),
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
	case <-c.enough:
		c.awaitLull()
	case <-full:
		c.awaitLull()
	case <-pulling.Done():
		if ctx.Err() == nil {
			err = context.Cause(pulling)
		} else {
			c.awaitLull()
		}
	}
	consuming.Drain()
	close(draining)
	wait.Within(context.Background(), closed, 5*time.Second) // after that, the connection is down, so no more messages will arrive
	return err
}

// poll is like pull, but leaves no request waiting in NATS. A backlogged worker polls, so that it still receives the messages of
// its other handlers, and so that a waiting request shows that some other worker has free capacity.
func (c *Connection) poll(ctx context.Context, n int, accept func(*delivery.Delivery)) error {
	n = min(n, 32, max(1, int(8<<20/max(1, c.conn.MaxPayload())))) // such a request cannot limit the number of bytes
	n = streams.PullWithin(c.allows, 0, n, 0).Batch
	batch, err := c.consumer.FetchNoWait(n)
	if err != nil {
		return err
	}
	for m := range batch.Messages() {
		c.receive(ctx, m, accept)
		n--
	}
	if n > 0 {
		wait.Sleep(ctx, 100*time.Millisecond)
	}
	if breaks(batch.Error()) {
		return batch.Error()
	}
	return nil
}

// awaitLull waits until NATS has had nothing to send for 20 ms, and gives up after a second. Unsubscribing without this wait
// would cause the messages in transit to be redelivered.
//
// Silence alone could mean that the server is stalled. So each round also sends a pull request that is too small for any message. Its reply
// arrives after the messages that the server has already assigned to this worker.
func (c *Connection) awaitLull() {
	const lull = 20 * time.Millisecond
	// Consumer.FetchBytes would send the same request, but allocates 24 MB for the replies.
	prefix := strings.TrimSuffix(cmp.Or(c.cfg.APIPrefix, jetstream.DefaultAPIPrefix), ".")
	subject := fmt.Sprintf("%s.CONSUMER.MSG.NEXT.%s.%s", prefix, c.cfg.Stream, c.cfg.Consumer)
	request := fmt.Appendf(nil, `{"batch":1,"max_bytes":1,"expires":%d}`, lull)
	for until, before := time.Now().Add(time.Second), int64(-1); time.Now().Before(until) && c.arrived.Load() != before; {
		before = c.arrived.Load()
		pause := time.After(lull)
		_, _ = c.conn.Request(subject, request, time.Second) // if the request fails, rely on the pause alone
		<-pause
	}
}

// breaks reports whether err is an error that Consume cannot recover from by repeating its request.
func breaks(err error) bool {
	return slices.ContainsFunc([]error{
		jetstream.ErrConsumerDeleted, jetstream.ErrConsumerNotFound, jetstream.ErrServerShutdown,
		jetstream.ErrBadRequest, jetstream.ErrConnectionClosed, nats.ErrConnectionClosed, nats.ErrNoResponders,
	}, func(end error) bool { return errors.Is(err, end) })
}

func (c *Connection) receive(ctx context.Context, m jetstream.Msg, accept func(*delivery.Delivery)) {
	meta, err := m.Metadata()
	if err != nil { // the message is not from a stream, so it needs no acknowledgement
		c.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "ignoring a message without JetStream metadata", slog.Any("error", err))
		return
	}
	c.arrived.Add(1)
	d := delivery.From(m, meta)
	if d.Redelivered() && c.isForAnotherConsumer(m.Subject()) {
		accept = func(d *delivery.Delivery) { c.Redeliver(ctx, d, delivery.OutcomeReturned, 5*delivery.AskAgain) }
	}
	c.Take(d, accept)
}

// isForAnotherConsumer reports whether the stream is a work queue and this consumer's filters do not match subject. If a subject is
// removed from a consumer and the consumer is not recreated, NATS keeps redelivering that subject's unacknowledged messages to it.
// The subject's new consumer delivers them too, so running them here could repeat their external calls.
func (c *Connection) isForAnotherConsumer(subject string) bool {
	filters := c.Filters()
	return c.plan.WorkQueue != nil && *c.plan.WorkQueue && len(filters) > 0 && !wildcard.AnyCovers(filters, subject)
}

// Take passes d to accept, and tracks it until it is settled. d may come from a source other than NATS.
func (c *Connection) Take(d *delivery.Delivery, accept func(*delivery.Delivery)) {
	c.inflight.add(d)
	c.cfg.Metrics.Arrived(d)
	accept(d)
}

// KeepAll extends the acknowledgement deadline of all messages in flight until ctx is done. If an extension fails, NATS
// redelivers the message.
func (c *Connection) KeepAll(ctx context.Context) {
	c.inflight.keep(ctx, c.allows.AckWait/3, c.cfg.Metrics.AckFailures.Inc)
}

// WaitForNone blocks until no message is in flight or ctx is done.
func (c *Connection) WaitForNone(ctx context.Context) {
	c.inflight.wait(ctx, func() bool { return len(c.inflight.all) == 0 })
}

// Check returns an error while the connection is interrupted.
func (c *Connection) Check() error {
	if !c.conn.IsConnected() {
		return fmt.Errorf("the connection to NATS is in state %v", c.conn.Status())
	}
	return nil
}

// Close closes the connection immediately.
func (c *Connection) Close() { c.conn.Close() }
