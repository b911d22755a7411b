package transact

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cenkalti/backoff/v7"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/inbox/internal/renewal"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Postgres is the worker's database. It distinguishes a Postgres outage from the failure of a message, and logs each
// outage once.
type Postgres struct {
	Pool      *pgxpool.Pool
	Share     *Share        // limits the transactions in which handlers run
	LongWaits chan struct{} // a semaphore that limits how many calls may wait a long time for a lock
	Patience  time.Duration // how long Insist keeps retrying
	Log       *slog.Logger

	Catalog     *renewal.Catalog
	AnyLevel    bool          // the handlers are correct at READ COMMITTED, whatever the database asks for
	LongestCall time.Duration // the longest timeout of the handlers that run in a transaction

	statements sync.Map // maps the contexts that Interruptible has returned to their cancel functions
	keepsRole  sync.Map // for each handler that has succeeded, whether it has always left the worker's role in place

	outage  atomic.Pointer[outage] // the current outage, or nil if there is none
	renewed atomic.Int64           // when Renew last dropped the pool's connections, in Unix nanoseconds
	refused atomic.Int64           // when a refused connection was last logged, in Unix nanoseconds
	warned  atomic.Bool            // the current outage has been logged
}

// outage is the error that is blocking messages, and the time at which it last occurred.
type outage struct {
	err error
	at  time.Time
}

// ErrHalt means that processing cannot continue now.
var ErrHalt = errors.New("the worker is stopping, or Postgres is unavailable")

// Insist calls the function try, and retries it during a Postgres outage. It returns ErrHalt when the retry limit
// Patience has elapsed or the context "open" is done.
func (p *Postgres) Insist(open context.Context, try func() error) error {
	delays := backoff.NewExponentialBackOff()
	delays.InitialInterval, delays.MaxInterval = 50*time.Millisecond, 5*time.Second
	for until := time.Now().Add(p.Patience); ; {
		err := try()
		if !verdict.Is[*verdict.Outage](err) || errors.Is(err, ErrHalt) {
			return err
		}
		p.Renew(err)
		p.NoteOutage(err)
		if time.Now().After(until) || !wait.Sleep(open, delays.NextBackOff()) {
			return fmt.Errorf("%w: %w", ErrHalt, err)
		}
	}
}

// Renew resets the pool if err can only be fixed by reconnecting. It does so at most once per second, because every batch fails
// on a standby until a new primary is available.
func (p *Postgres) Renew(err error) {
	if verdict.NeedsNewConnections(err) && isDue(&p.renewed, time.Second) {
		p.Pool.Reset()
	}
}

// isDue reports whether interval has passed since the time in last. If so, it sets last to the current time.
func isDue(last *atomic.Int64, interval time.Duration) bool {
	now, then := time.Now().UnixNano(), last.Load()
	return now-then > int64(interval) && last.CompareAndSwap(then, now)
}

// NoteOutage logs the start and the end of an outage, rather than each delayed message. A nil error means that Postgres
// is working. A shortage of connections is logged at most once per minute, because the open connections keep working.
func (p *Postgres) NoteOutage(err error) {
	if err == nil {
		p.outage.Store(nil)
		if p.warned.Swap(false) {
			p.Log.Info("Postgres is available again")
		}
		return
	}
	err = database.Explain(err)
	p.outage.Store(&outage{err, time.Now()})
	if (!database.IsOutOfConnections(err) || isDue(&p.refused, time.Minute)) && !p.warned.Swap(true) {
		p.Log.Warn("Postgres returned an error, so jobs are waiting", slog.Any("error", err))
	}
}

// HasFailed reports whether an outage has been recorded and no write has succeeded since.
func (p *Postgres) HasFailed() bool { return p.outage.Load() != nil }

// MayRejectWrites is like HasFailed, but ignores a shortage of connections, which only delays writes.
func (p *Postgres) MayRejectWrites() bool {
	o := p.outage.Load()
	return o != nil && !database.IsOutOfConnections(o.err)
}

// Outage returns an error while an outage is blocking messages.
func (p *Postgres) Outage() error {
	if o := p.outage.Load(); o != nil && time.Since(o.at) < 15*time.Second { // an ongoing outage is recorded again every few seconds, so an older record is stale
		return fmt.Errorf("jobs are waiting for Postgres: %w", o.err)
	}
	return nil
}
