package inbox

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/broker"
	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/internal/wait"
)

const (
	// handoverTimeout is how long a worker waits for other workers to leave the previous server or consumer before it presumes that they
	// have crashed.
	handoverTimeout = 3 * time.Second
	handoverPoll    = 20 * time.Millisecond
	// reportTimeout is how long a worker waits after an outage of Postgres for other workers to reconnect and list their running calls.
	reportTimeout = 15 * time.Second
)

// session represents a worker's connection to one consumer. After a failover of the embedded NATS server, or after the consumer has
// been recreated, NATS does not know which messages it had delivered before. Sessions compensate for that, using the protocol in
// migrations/functions/sessions.sql.
type session struct {
	store.Session
	others store.OtherSessions

	mu       sync.Mutex
	watch    int       // after a crash, how many more messages to watch as possible causes of that crash
	received time.Time // all watched messages were enqueued before this time
	noted    time.Time // the value of the field "received" that was last recorded in Postgres
}

// openSession records the worker's session. It then waits until no other worker can start a call for a message from a
// previous server or consumer.
func (w *queueWorker) openSession(ctx context.Context, c *broker.Connection) (_ *session, err error) {
	s := &session{Session: store.Session{
		DB: w.postgres.Pool, Worker: w.declaration.Worker, Stream: w.cfg.Stream, Server: c.ServerID(),
		Consumer: w.cfg.Consumer, Incarnation: c.Incarnation(), Filters: c.Filters(),
	}}
	if !w.cutOffAt.IsZero() {
		if err := w.list.ListAll(ctx); err != nil {
			return s, fmt.Errorf("list the running calls: %w", err)
		}
	}
	if err := s.Open(ctx); err != nil {
		return s, err
	}
	defer func() {
		if err != nil {
			w.closeSession(ctx, s, c)
		}
	}()
	if err := w.awaitReports(ctx, s); err != nil {
		return s, err
	}
	for began := time.Now(); ; wait.Sleep(ctx, handoverPoll) {
		if c.Check() != nil {
			return s, broker.ErrClosed // the other workers may already be on a newer server
		}
		if err := c.CheckConsumer(ctx); err != nil {
			return s, err
		}
		if s.others, err = s.Others(ctx, time.Since(began), handoverTimeout); err != nil || !s.others.Open {
			// Treat as many messages as one worker can hold as possible causes of a crash. That is enough, because a
			// crashed worker held only the oldest unfinished messages, and the relay republishes those messages first.
			s.watch = w.capacity
			return s, err
		}
	}
}

// awaitReports gives the other workers time to list their running calls after an outage of Postgres, during which their entries in
// jetbox.running have expired. NATS may have been redelivering their messages, so this worker would otherwise repeat those calls.
func (w *queueWorker) awaitReports(ctx context.Context, s *session) error {
	for began := time.Now(); !w.cutOffAt.IsZero(); wait.Sleep(ctx, 5*handoverPoll) {
		missing, err := s.HasOlder(ctx, w.cutOffAt)
		if err != nil {
			return err
		}
		if !missing || time.Since(began) > reportTimeout {
			w.cutOffAt = time.Time{}
		}
	}
	return nil
}

// receive starts watching d if a worker that crashed on the previous server may have held d. A watched message becomes
// a suspect if this worker crashes too. The result reports whether d is already suspected of having caused the earlier
// crash. The argument "connected" is the time at which this worker connected to the current server.
func (s *session) receive(d *delivery.Delivery, connected time.Time) (suspect bool) {
	if !s.others.Crashed || !d.MayPredate(connected) {
		return false
	}
	enqueued, known := d.EnqueuedAt()
	if !known {
		enqueued = connected
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.watch == 0 {
		return false
	}
	s.watch--
	if !enqueued.Before(s.received) {
		s.received = enqueued.Add(time.Millisecond) // the timestamp in an ID has a resolution of one millisecond
	}
	return s.others.SuspectsUntil != nil && d.MayPredate(*s.others.SuspectsUntil)
}

// noteSuspects records the watched messages in Postgres, so that they become suspects if this worker crashes too. It
// must be called before these messages run. It writes only if more watched messages have arrived since the last call.
func (s *session) noteSuspects(ctx context.Context) error {
	s.mu.Lock()
	received, noted := s.received, s.noted
	s.mu.Unlock()
	if !received.After(noted) {
		return nil
	}
	if err := s.NoteSuspects(ctx, received); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if received.After(s.noted) {
		s.noted = received
	}
	return nil
}

// haltWhenSuperseded calls halt as soon as workers on a newer NATS server or consumer are waiting for this worker, unless ctx is
// done first.
func (s *session) haltWhenSuperseded(ctx context.Context, halt func()) {
	for wait.Sleep(ctx, handoverPoll) {
		if others, err := s.Others(ctx, 0, handoverTimeout); err == nil && others.Open { // after an error, the next poll tries again
			halt()
		}
	}
}

// closeSession unblocks the workers that are waiting to receive messages from the next server or consumer. The caller has already stopped
// starting calls.
func (w *queueWorker) closeSession(ctx context.Context, s *session, c *broker.Connection) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), handoverTimeout)
	defer cancel()
	err := w.list.ListAll(ctx)
	if err == nil {
		err = s.Close(ctx, c.Check() != nil)
	}
	if err != nil {
		w.cutOffAt = time.Now()
		w.log.LogAttrs(ctx, slog.LevelWarn, "could not hand over running calls to other workers, so some calls may be repeated", slog.Any("error", err))
	}
}
