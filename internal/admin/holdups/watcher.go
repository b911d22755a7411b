package holdups

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Watcher caches Facts. It polls Postgres and NATS at most every two seconds, regardless of the number of callers. Without callers,
// it does not poll.
//
// It is also a Prometheus collector, and each scrape counts as a caller.
type Watcher struct {
	DB        *pgxpool.Pool
	Dial      func() (*nats.Conn, error)
	Streams   []jetstream.StreamConfig
	Logger    *slog.Logger
	APIPrefix string // as in outbox.RelayConfig

	once   sync.Once
	wanted chan struct{} // signals that a caller is waiting for facts
	forgot chan struct{} // signals that Forget was called
	took   time.Duration // the duration of the previous poll

	mu      sync.Mutex
	facts   Facts
	err     error
	until   time.Time     // when the cached facts expire
	changed time.Time     // when Forget was last called
	read    chan struct{} // closed when the next poll completes
	pace    []sample      // recent polls, for computing rates
}

// sample is the state of the outbox at one poll.
type sample struct {
	At                time.Time
	Enqueued, Pending int64
}

func (w *Watcher) init() {
	w.once.Do(func() {
		w.wanted, w.forgot, w.read = make(chan struct{}, 1), make(chan struct{}, 1), make(chan struct{})
	})
}

const (
	lookEvery    = 2 * time.Second
	effort       = 20               // the delay after a poll, as a multiple of the poll's duration
	longestPause = 40 * time.Second // the longest interval between polls while callers are waiting
	paceOver     = 10 * time.Second // the period over which rates are averaged
)

// ErrStarting reports that the Watcher has no facts yet. It does not say which server is slow.
var ErrStarting = errors.New("the first check of Postgres and NATS has not finished")

// Facts returns the cached facts. If they have expired, it waits briefly for the next poll.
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

// Forget invalidates the cache and triggers a poll. Call it after a change, such as a pause.
func (w *Watcher) Forget() {
	w.init()
	w.mu.Lock()
	w.until, w.changed = time.Time{}, time.Now()
	w.mu.Unlock()
	wait.Signal(w.forgot)
}

// Run polls until ctx is done.
func (w *Watcher) Run(ctx context.Context) error {
	w.init()
	conn := connection{dial: w.Dial}
	defer conn.close()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-w.wanted:
		}
		nc, away := conn.get()
		select {
		case <-time.After(w.look(ctx, nc, away)):
		case <-w.forgot: // the cached facts are out of date
		case <-ctx.Done():
		}
	}
}

// look reads the facts, and returns how long to wait before the next poll. The wait grows with the load that the poll
// has caused. Time spent waiting for an unreachable NATS does not count as load, so that a recovery of NATS is noticed
// soon. A single slow poll does not count either, such as the first one on a new connection.
func (w *Watcher) look(ctx context.Context, nc *nats.Conn, away error) (pause time.Duration) {
	var f Facts
	start := time.Now()
	err := w.DB.AcquireFunc(ctx, func(c *pgxpool.Conn) (err error) {
		var js jetstream.JetStream
		if away == nil {
			js, away = streams.Open(nc, w.APIPrefix)
		}
		if f, err = Read(ctx, c.Conn(), js, away, w.Streams); err != nil {
			return err
		}
		if err := f.ReadActivity(ctx, c.Conn()); err != nil {
			w.Logger.LogAttrs(ctx, slog.LevelWarn, "could not count the jobs of each subject", slog.Any("error", err))
		}
		return nil
	})
	took := time.Since(start) - f.waited
	pause, w.took = min(max(lookEvery, effort*min(took, w.took)), longestPause), took
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.changed.After(start) {
		// Forget was called during the poll, so these facts may predate the change.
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

// hasBaseline reports whether there is a recent poll that f can be compared with.
func (w *Watcher) hasBaseline(f Facts) bool {
	return len(w.pace) > 0 && f.At.Sub(w.pace[len(w.pace)-1].At) <= time.Minute
}

// measure sets the rates in f to their averages over the last ten seconds. Without an earlier poll, it uses the relay's
// average over the last minute.
func (w *Watcher) measure(f *Facts) {
	if !w.hasBaseline(*f) {
		w.pace = nil
		f.EnqueuedPerSecond, f.PublishedPerSecond = f.Outbox.PublishedPerSecond, f.Outbox.PublishedPerSecond
	}
	for len(w.pace) > 1 && f.At.Sub(w.pace[1].At) >= paceOver {
		w.pace = w.pace[1:]
	}
	var since sample
	if len(w.pace) > 0 {
		since = w.pace[0]
	}
	if len(w.pace) > 0 && since.Enqueued>>24 != f.Enqueued>>24 {
		// The rate cannot be derived from IDs across a partition switch, because the relay may have skipped the remaining IDs
		// of the old partition.
		w.pace, since = nil, sample{}
		f.EnqueuedPerSecond, f.PublishedPerSecond = w.facts.EnqueuedPerSecond, w.facts.PublishedPerSecond
	}
	w.pace = append(w.pace, sample{At: f.At, Enqueued: f.Enqueued, Pending: f.Outbox.Pending})
	if seconds := f.At.Sub(since.At).Seconds(); !since.At.IsZero() && seconds > 0 {
		enqueued, pending := f.Enqueued-since.Enqueued, f.Outbox.Pending-since.Pending
		f.EnqueuedPerSecond = max(0, float64(enqueued)/seconds)
		f.PublishedPerSecond = max(0, float64(enqueued-pending)/seconds)
	}
}
