package inbox

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/broker"
	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/internal/wait"
)

const (
	// handoverTimeout is how long a worker waits for other workers to leave the previous server before it presumes that they
	// have crashed.
	handoverTimeout = 3 * time.Second
	handoverPoll    = 20 * time.Millisecond
)

// session is a worker's connection to one embedded NATS server. It carries over what the previous server knew about
// deliveries, by the protocol in migrations/functions/sessions.sql. With an external NATS it does nothing.
type session struct {
	store.Session
	opened bool

	suspectsUntil *time.Time   // messages enqueued before it are suspected of having caused a crash; nil if no worker crashed
	suspects      atomic.Int64 // how many more deliveries to treat as a possible cause of the crash
}

// openSession records the worker's session, and waits until no other worker can start a call that it received from a
// previous server.
func (w *Worker) openSession(ctx context.Context, c *broker.Connection) (_ *session, err error) {
	s := &session{Session: store.Session{DB: w.postgres.Pool, Worker: w.id, Stream: w.cfg.Stream, Server: c.ServerID()}}
	if s.opened, err = s.Open(ctx); err != nil || !s.opened {
		return s, err
	}
	for began := time.Now(); ; wait.Sleep(ctx, handoverPoll) {
		if c.Check() != nil {
			return s, broker.ErrClosed // the other workers may already be on a newer server
		}
		var open bool
		if open, s.suspectsUntil, err = s.Others(ctx, time.Since(began), handoverTimeout); err != nil || !open {
			s.suspects.Store(int64(w.capacity))
			return s, err
		}
	}
}

// isSuspect reports whether d may have crashed a worker on the previous server. A worker holds only the oldest unfinished
// messages, and these are published again first.
func (s *session) isSuspect(d *delivery.Delivery) bool {
	return s.suspectsUntil != nil && d.MayPredate(*s.suspectsUntil) && s.suspects.Add(-1) >= 0
}

// haltWhenSuperseded calls halt as soon as other workers are waiting for this one on a newer server, unless ctx is done first.
func (s *session) haltWhenSuperseded(ctx context.Context, halt func()) {
	for s.opened && wait.Sleep(ctx, handoverPoll) {
		if open, _, err := s.Others(ctx, 0, handoverTimeout); err == nil && open { // after an error, the next poll tries again
			halt()
		}
	}
}

// closeSession unblocks the workers that are waiting to receive messages from the next server. The caller has already stopped
// starting calls.
func (w *Worker) closeSession(ctx context.Context, s *session, c *broker.Connection) {
	if !s.opened {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), handoverTimeout)
	defer cancel()
	err := w.list.ListAll(ctx)
	if err == nil {
		err = s.Close(ctx, c.Check() != nil)
	}
	if err != nil {
		w.log.LogAttrs(ctx, slog.LevelWarn, "could not hand over running calls to other workers, so some calls may be repeated", slog.Any("error", err))
	}
}
