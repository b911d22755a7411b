package holdups

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Watcher keeps Facts for all who look. However many they are, it asks Postgres and
// NATS once in two seconds. Without callers, it reads the facts every five minutes for the charts,
// unless another process has already stored that minute.
type Watcher struct {
	DB        *pgxpool.Pool
	Dial      func() (*nats.Conn, error)
	Streams   []jetstream.StreamConfig
	Logger    *slog.Logger
	APIPrefix string // as in outbox.RelayConfig

	once   sync.Once
	wanted chan struct{} // holds a token when somebody looks
	forgot chan struct{} // holds a token when the facts have been changed
	kept   time.Time     // the last minute of which the database keeps the facts

	mu      sync.Mutex
	facts   Facts
	err     error
	until   time.Time     // so long the facts are good enough
	changed time.Time     // when somebody has last changed the facts
	read    chan struct{} // closed after the next look
	pace    []Minute      // what the last looks have seen
}

func (w *Watcher) init() {
	w.once.Do(func() {
		w.wanted, w.forgot, w.read = make(chan struct{}, 1), make(chan struct{}, 1), make(chan struct{})
	})
}

const (
	lookEvery    = 2 * time.Second
	unseenEvery  = 5 * time.Minute  // between two points of the dashboard's charts while Facts has no callers
	unseenSpread = 5 * time.Second  // the longest random delay, so that one process stores a point before the others check
	effort       = 20               // the watcher rests so many times as long as it has looked
	longestPause = 40 * time.Second // the longest interval between polls while callers are waiting
	paceOver     = 10 * time.Second // the time whose mean a rate is
)

// ErrStarting reports that the Watcher has no facts yet. It does not say which server is slow.
var ErrStarting = errors.New("holdups: the first check of Postgres and NATS has not finished")

// Facts returns the last ones. After a pause it waits for new ones.
func (w *Watcher) Facts(ctx context.Context) (Facts, error) {
	w.init()
	wait.Signal(w.wanted)
	w.mu.Lock()
	facts, err, next, old := w.facts, w.err, w.read, time.Now().After(w.until)
	w.mu.Unlock()
	if !old {
		return facts, err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*patience)
	defer cancel()
	select {
	case <-next:
		w.mu.Lock()
		defer w.mu.Unlock()
		return w.facts, w.err
	case <-ctx.Done():
		if facts.At.IsZero() {
			return facts, ErrStarting
		}
		return facts, err
	}
}

// Forget has the next look begin at once: somebody has just changed the facts.
func (w *Watcher) Forget() {
	w.init()
	w.mu.Lock()
	w.until, w.changed = time.Time{}, time.Now()
	w.mu.Unlock()
	wait.Signal(w.forgot)
}

// Run looks until ctx is done.
func (w *Watcher) Run(ctx context.Context) error {
	w.init()
	conn := connection{dial: w.Dial}
	defer conn.close()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-w.wanted:
		case <-time.After(time.Until(time.Now().Truncate(unseenEvery).Add(unseenEvery)) + rand.N(unseenSpread)):
			if isMinuteKept(ctx, w.DB) {
				continue
			}
		}
		nc, away := conn.get()
		select {
		case <-time.After(w.look(ctx, nc, away)):
		case <-w.forgot: // the facts have been changed
		case <-ctx.Done():
		}
	}
}

// look reads the facts, and returns how long to wait before the next poll. The wait grows with the load that the poll
// has caused. Time spent waiting for an unreachable NATS does not count as load, so that a recovery of NATS is noticed
// soon.
func (w *Watcher) look(ctx context.Context, nc *nats.Conn, away error) (pause time.Duration) {
	var f Facts
	start := time.Now()
	minute := start.Truncate(time.Minute)
	err := w.DB.AcquireFunc(ctx, func(c *pgxpool.Conn) (err error) {
		var js jetstream.JetStream
		if away == nil {
			js, away = streams.Open(nc, w.APIPrefix)
		}
		if f, err = Read(ctx, c.Conn(), js, away, w.Streams); err != nil || !minute.After(w.kept) {
			return err
		}
		if err := keepMinute(ctx, c.Conn(), f); err != nil {
			w.Logger.LogAttrs(ctx, slog.LevelDebug, "the minute is not kept", slog.Any("error", err))
			return nil
		}
		w.kept = minute
		return nil
	})
	pause = min(max(lookEvery, effort*(time.Since(start)-f.waited)), longestPause)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.changed.After(start) { // these facts may be older than the change
		wait.Signal(w.wanted)
		return pause
	}
	if err == nil {
		w.measure(&f)
		w.facts = f
	}
	w.err, w.until = err, time.Now().Add(2*pause)
	close(w.read)
	w.read = make(chan struct{})
	return pause
}

// measure adds to f how fast messages come and go: since ten seconds ago, or since the last minute that was kept.
func (w *Watcher) measure(f *Facts) {
	for len(w.pace) > 1 && f.At.Sub(w.pace[1].Minute) >= paceOver {
		w.pace = w.pace[1:]
	}
	if len(w.pace) > 0 && f.At.Sub(w.pace[0].Minute) > time.Minute {
		w.pace = nil
	}
	var since Minute
	if len(w.pace) > 0 {
		since = w.pace[0]
	} else if n := len(f.Minutes); n > 0 {
		since = f.Minutes[n-1]
	}
	if since.Enqueued>>24 != f.Enqueued>>24 { // the relay may have skipped the other ids of a child of the outbox
		w.pace, since = nil, Minute{}
		f.EnqueuedPerSecond, f.PublishedPerSecond, f.DonePerSecond = w.facts.EnqueuedPerSecond, w.facts.PublishedPerSecond, w.facts.DonePerSecond
	}
	w.pace = append(w.pace, Minute{Minute: f.At, Enqueued: f.Enqueued, Pending: f.Outbox.Pending, Done: f.Done})
	if seconds := f.At.Sub(since.Minute).Seconds(); !since.Minute.IsZero() && seconds > 0 {
		enqueued, pending := f.Enqueued-since.Enqueued, f.Outbox.Pending-since.Pending
		f.EnqueuedPerSecond = max(0, float64(enqueued)/seconds)
		f.PublishedPerSecond = max(0, float64(enqueued-pending)/seconds)
		f.DonePerSecond = max(0, float64(f.Done-since.Done)/seconds)
	}
}
