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
	"golang.org/x/sync/singleflight"

	"github.com/jetboxhq/jetbox/internal/nats/streams"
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

	dialing singleflight.Group // guards nc
	nc      *nats.Conn

	mu      sync.Mutex
	facts   Facts
	err     error
	until   time.Time     // when the cached facts expire
	changed time.Time     // when Forget was last called
	read    chan struct{} // closed when the next poll completes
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
	paceOver     = 10 * time.Second // the period over which a subject's throughput is averaged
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
	defer func() {
		<-w.dialing.DoChan("", func() (any, error) { return nil, nil }) // wait for a dial in flight
		w.nc.Close()                                                    // Close is safe to call on a nil connection
	}()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-w.wanted:
		}
		js, away := w.connect()
		select {
		case <-time.After(w.look(ctx, js, away)):
		case <-w.forgot: // the cached facts are out of date
		case <-ctx.Done():
		}
	}
}

// connect dials unless the connection to NATS is open. A dial to a frozen server takes longer than a dashboard page can wait, so it
// continues in the background, and a later call uses its connection.
func (w *Watcher) connect() (jetstream.JetStream, error) {
	dialed := w.dialing.DoChan("", func() (_ any, err error) {
		if w.nc == nil || w.nc.IsClosed() {
			w.nc, err = w.Dial()
		}
		return nil, err
	})
	select {
	case d := <-dialed:
		if d.Err != nil {
			return nil, d.Err
		}
		return streams.Open(w.nc, w.APIPrefix)
	case <-time.After(patience):
		return nil, errors.New("connect to NATS: timed out")
	}
}

// look reads the facts, and returns how long to wait before the next poll. The wait grows with the load that the poll
// has caused. Time spent waiting for an unreachable NATS does not count as load, so that a recovery of NATS is noticed
// soon. A single slow poll does not count either, such as the first one on a new connection.
func (w *Watcher) look(ctx context.Context, js jetstream.JetStream, away error) (pause time.Duration) {
	var f Facts
	start := time.Now()
	err := w.DB.AcquireFunc(ctx, func(c *pgxpool.Conn) (err error) {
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

// measure sets the rates in f to their averages since the previous poll. Without a recent poll, it uses the relay's average over the
// last minute.
func (w *Watcher) measure(f *Facts) {
	switch elapsed := f.At.Sub(w.facts.At); {
	case elapsed > time.Minute:
		f.EnqueuedPerSecond, f.PublishedPerSecond = f.Outbox.PublishedPerSecond, f.Outbox.PublishedPerSecond
	case elapsed < time.Second, f.Enqueued>>24 != w.facts.Enqueued>>24: // at a partition switch, the relay skips the remaining IDs of the old partition
		f.EnqueuedPerSecond, f.PublishedPerSecond = w.facts.EnqueuedPerSecond, w.facts.PublishedPerSecond
	default:
		enqueued, pending := f.Enqueued-w.facts.Enqueued, f.Outbox.Pending-w.facts.Outbox.Pending
		f.EnqueuedPerSecond = max(0, float64(enqueued)/elapsed.Seconds())
		f.PublishedPerSecond = max(0, float64(enqueued-pending)/elapsed.Seconds())
	}
}
