// Package retries fetches a queue's due retries from Postgres. Retries bypass the stream, so they neither wait behind a backlog of first
// attempts nor put one in front of new jobs. The SQL side is in migrations/functions/retries.sql.
package retries

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// The intervals between two polls. The interval starts at soonest whenever a retry is expected, and doubles while none arrives.
const (
	soonest    = 5 * time.Millisecond
	whileBusy  = 25 * time.Millisecond // the shortest interval while polls are finding several retries
	whileWaits = time.Second           // the longest interval while the worker receives jobs, or any job is waiting in Postgres
	whileIdle  = 20 * time.Second      // otherwise
)

const (
	maxRoom  = 1000     // the most retries that a worker holds for one handler
	maxBytes = 16 << 20 // no further retries are fetched while a worker holds payloads of this size
)

// Config configures a Fetcher.
type Config struct {
	Stream      string
	Consumer    string
	Handlers    []*delivery.Handler
	Concurrency int           // the queue's number of concurrent transactions
	Calls       int           // the queue's number of concurrent calls
	Lease       time.Duration // how long after a worker's death another worker takes over its retries
	Log         *slog.Logger
}

// Fetcher fetches the retries of one queue, and holds their leases until they are settled.
type Fetcher struct {
	cfg      Config
	id       uuid.UUID     // identifies the leases
	expected chan struct{} // signaled when a poll may find something
	returned chan struct{} // signaled when a retry has been returned
	isActive atomic.Bool   // see NoteActivity

	mu          sync.Mutex
	held        map[*delivery.Delivery]bool // the retries that are not settled
	bytes       int
	lanes       map[string]*lane
	returns     []store.Lease // the retries that this worker will not run, and has yet to release
	steadySince time.Time     // since when Postgres has answered every request
}

// lane counts the retries of one handler, so that a handler with many retries cannot crowd out those of another.
type lane struct {
	handler *delivery.Handler // nil for the lane "", which stands for all handlers that this worker does not know
	held    int
	settled delivery.RecentCount
}

// New returns a Fetcher. It does nothing until Run and Keep are called.
func New(cfg Config) *Fetcher {
	f := &Fetcher{
		cfg: cfg, id: uuid.New(), expected: make(chan struct{}, 1), returned: make(chan struct{}, 1),
		held: map[*delivery.Delivery]bool{}, lanes: map[string]*lane{"": {}},
	}
	for _, h := range cfg.Handlers {
		f.lanes[store.Lane(cfg.Stream, h)] = &lane{handler: h}
	}
	return f
}

// Expect makes the Fetcher poll when the given delay has passed, because a retry will be due then.
func (f *Fetcher) Expect(delay time.Duration) {
	if delay <= 0 || delay > 5*whileWaits { // after a long delay, regular polls find the job once they know that it is waiting
		wait.Signal(f.expected)
		return
	}
	time.AfterFunc(delay, func() { wait.Signal(f.expected) })
}

// Run passes the due retries to accept until ctx is done. subjects are the patterns of the queue's jobs. While isPaused returns true,
// the retries stay in Postgres.
func (f *Fetcher) Run(ctx context.Context, db *pgxpool.Pool, subjects []string, isPaused func() bool, accept func(*delivery.Delivery)) {
	f.noteGap()
	polling, cancel := wait.Drain(ctx, time.Second) // an interrupted poll could leave jobs leased
	defer cancel()
	var adoptedAt time.Time
	for pause, failed := soonest, false; ctx.Err() == nil; {
		r := store.RetryRequest{Stream: f.cfg.Stream, Worker: f.id, Lease: f.cfg.Lease, Subjects: subjects}
		if r.Adopt = time.Since(adoptedAt) >= whileWaits; r.Adopt { // this reads the due jobs of other queues too
			adoptedAt = time.Now()
		}
		f.fillIn(&r, isPaused())
		found, anyWaits, err := store.Store{Consumer: f.cfg.Consumer}.FetchRetries(polling, db, r)
		for _, retry := range found {
			f.hold(retry)
			accept(retry.Delivery)
		}
		if pause = min(2*pause, whileWaits); err != nil {
			if f.noteGap(); !failed && ctx.Err() == nil {
				f.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "could not fetch the jobs whose retry is due, will try again", slog.Any("error", err))
			}
			pause, anyWaits = whileWaits, true
		}
		least := soonest
		if failed = err != nil; len(found) > 1 {
			least = whileBusy
		}
		if wait.Sleep(ctx, least) && f.await(ctx, pause-least, anyWaits) {
			pause = soonest / 2
		}
	}
}

// await waits until the next poll is due, and reports whether a retry is expected.
func (f *Fetcher) await(ctx context.Context, pause time.Duration, anyWaits bool) (isExpected bool) {
	if anyWaits {
		return wait.Within(ctx, f.expected, pause)
	}
	for until := time.Now().Add(whileIdle); !isExpected && ctx.Err() == nil; {
		if isExpected = wait.Within(ctx, f.expected, whileWaits); f.isActive.Swap(false) || time.Now().After(until) {
			break
		}
	}
	return isExpected
}

// NoteActivity is called for each message from NATS. If there are jobs, another worker may soon have retries to share.
func (f *Fetcher) NoteActivity() { f.isActive.Store(true) }

// fillIn adds to r how many retries of each lane the worker has room for: one more than it can run concurrently, plus about as many as
// it has settled in the last 200 ms. A slow worker therefore leaves the rest to other workers.
func (f *Fetcher) fillIn(r *store.RetryRequest, isPaused bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	// After an outage, the other workers need some time to renew their leases.
	r.Reclaim = now.Sub(f.steadySince) > f.cfg.Lease/2
	for name, l := range f.lanes {
		slots := f.cfg.Concurrency
		if l.handler == nil {
			slots = max(slots, f.cfg.Calls)
		} else if l.handler.Outside {
			slots = l.handler.Window.Size()
		}
		room := max(min(slots+1+l.settled.At(now), maxRoom)-l.held, 0)
		if isPaused || f.bytes >= maxBytes {
			room = 0
		}
		r.Lanes, r.Rooms = append(r.Lanes, name), append(r.Rooms, room)
	}
}

// noteGap notes that this worker, and perhaps the others, may have been unable to reach Postgres until now.
func (f *Fetcher) noteGap() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.steadySince = time.Now()
}
