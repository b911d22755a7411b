// Package doorbell lets an idle relay sleep until a writer commits a message.
package doorbell

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Doorbell lets readers sleep until a writer rings. While they sleep, the doorbell holds the advisory lock exclusively, and
// a writer that cannot share the lock sends a notification. If the doorbell cannot get the lock, a writer is in flight and
// will not notify, so the readers stay awake and no wake-up is missed.
//
// A notification costs one poll, which is cheaper than staying awake. But Postgres serializes the commits that notify, so the
// doorbell releases the lock when they become frequent. The readers then poll, and writers do not notify.
type Doorbell struct {
	conn         *pgx.Conn
	fallback     time.Duration
	woken        func(rung bool)
	beforeUnlock func(context.Context) error

	// CommitTime returns how long a commit takes. If it is nil, commits are assumed to be fast.
	CommitTime func() time.Duration
	paidUntil  time.Time // the state of a leaky bucket that limits the rate of notifications

	rows      atomic.Int64 // how many rows the readers have found since countedAt
	countedAt time.Time
	rate      atomic.Int64 // rows per second at the last count

	refusals int          // of the lock, one after another
	linger   atomic.Int64 // a time.Duration: see minLinger

	rung atomic.Pointer[chan struct{}]      // closed when all readers are to poll
	busy atomic.Pointer[time.Time]          // when a reader last found rows
	wake atomic.Pointer[context.CancelFunc] // set while asleep

	notified atomic.Pointer[time.Time] // when the last notification arrived
}

// New returns a doorbell that has conn for itself. It has the readers poll every fallback, too, and calls woken each
// time. It calls beforeUnlock while it has the lock: without it, another relay may take a lease that has run out.
func New(conn *pgx.Conn, fallback time.Duration, woken func(rung bool), beforeUnlock func(context.Context) error) *Doorbell {
	d := &Doorbell{conn: conn, fallback: fallback, woken: woken, beforeUnlock: beforeUnlock, countedAt: time.Now()}
	d.rung.Store(new(make(chan struct{})))
	d.busy.Store(new(time.Now()))
	d.notified.Store(new(time.Time{}))
	d.linger.Store(int64(minLinger))
	return d
}

// Readers stay awake for a while after one has found rows: if they slept in each gap between commits, many writers would
// notify, and such commits wait for each other. On a busy machine a gap may be long: a writer, or the reader itself, waits for the
// disk or a processor. So if a sleep is over in less than shortSleep, the readers stay awake twice as long before the next one.
const (
	minLinger = 10 * time.Millisecond
	maxLinger = 32 * minLinger

	shortSleep = 2 * burst
)

// A poll and the resulting batches in the relay and in a worker cost about the same for one row as for many. So unless a poll has found
// many rows, the readers pause before the next poll. Above busyRate, the pause grows by a millisecond for every additional rateStep rows
// per second, because at such rates the CPU time saved by larger batches matters more than a few milliseconds of latency.
const (
	many     = 64 // rows
	minPause = time.Millisecond
	maxPause = 5 * time.Millisecond
	busyRate = 1000 // rows per second
	rateStep = 300
)

// pauseAt returns the pause between two polls for the given rate, in rows per second.
func pauseAt(rate int64) time.Duration {
	return min(minPause+time.Duration(max(rate-busyRate, 0))*time.Millisecond/rateStep, maxPause)
}

// The readers sleep as long as notifications are on average at least minGap apart, and commits that notify occupy at most a quarter of
// the time. The constant "burst" is how far writers may get ahead of that rate. While the readers poll, they sleep again as soon as the
// rows that they find are rare enough. Many rows may come from few commits, so the doorbell also measures the rate of notifications
// again every retryEvery.
const (
	minGap     = 8 * time.Millisecond
	burst      = 100 * time.Millisecond
	retryEvery = 5 * time.Second
)

// NextRing returns a channel that is closed when readers are to poll. A reader takes it before it polls.
func (d *Doorbell) NextRing() <-chan struct{} { return *d.rung.Load() }

// Ring has all readers poll.
func (d *Doorbell) Ring() { close(*d.rung.Swap(new(make(chan struct{})))) }

// Wait blocks until a reader should poll again, and returns true. n is the number of rows that the last poll found. If the reader is
// waiting for the doorbell and a signal arrives on interrupt before it rings, Wait returns false.
func (d *Doorbell) Wait(ctx context.Context, rung, interrupt <-chan struct{}, n int) (poll bool) {
	if n > 0 {
		d.rows.Add(int64(n))
		d.found()
	}
	switch {
	case n >= many:
	case d.wake.Load() == nil && d.awakeFor() > 0:
		wait.Sleep(ctx, pauseAt(d.rate.Load()))
	default:
		select {
		case <-rung:
		case <-ctx.Done():
		case <-interrupt:
			return rung != d.NextRing()
		}
	}
	return true
}

// found keeps the readers awake after one of them has found rows. If they are asleep, it wakes them only if the rows were not announced
// by a notification.
func (d *Doorbell) found() {
	last := d.busy.Swap(new(time.Now()))
	wake := d.wake.Load()
	switch {
	case wake != nil && time.Since(*d.notified.Load()) > burst:
		(*wake)()
	case wake == nil && time.Since(*last) >= time.Duration(d.linger.Load()):
		d.Ring()
	}
}

// awakeFor is how long the readers still poll by themselves.
func (d *Doorbell) awakeFor() time.Duration {
	return time.Duration(d.linger.Load()) - time.Since(*d.busy.Load())
}

// learn adapts how long the readers stay awake to how long they have slept.
func (d *Doorbell) learn(slept time.Duration) {
	linger := minLinger
	if slept < shortSleep {
		linger = min(2*time.Duration(d.linger.Load()), maxLinger)
	}
	d.linger.Store(int64(linger))
}

// Idle reports whether the doorbell has the lock, and no reader has found rows for longer than a time.
func (d *Doorbell) Idle(longer time.Duration) bool {
	return d.wake.Load() != nil && time.Since(*d.busy.Load()) > longer
}

// These name what jetbox.announce uses: the lock is 'jetbox' in ASCII.
const (
	listenSQL = `LISTEN jetbox_outbox`
	lockSQL   = `SELECT pg_try_advisory_lock(116983976849272)`
	unlockSQL = `SELECT pg_advisory_unlock(116983976849272)`
)

// Run takes the lock while the readers are idle, and has them poll when a writer notifies. If they are never idle, it
// still tries to take the lock when the rate has dropped, and also periodically, because Postgres closes an idle session.
func (d *Doorbell) Run(ctx context.Context) error {
	err := database.Exec(ctx, d.conn, "listen", listenSQL)
	for last := time.Now(); err == nil && wait.Sleep(ctx, max(d.awakeFor(), 0)); {
		if d.awakeFor() <= 0 || d.hasSlowedDown(time.Now()) || time.Since(last) > min(2*d.fallback, retryEvery) {
			err = d.tryLock(ctx)
			last = time.Now()
		}
	}
	return wait.UnlessDone(ctx, err)
}

// tryLock tries for the lock, and has all readers poll: what was committed before did not notify.
func (d *Doorbell) tryLock(ctx context.Context) error {
	d.dropNotifications()
	var asleep bool
	if err := d.conn.QueryRow(ctx, lockSQL).Scan(&asleep); err != nil {
		return fmt.Errorf("lock the doorbell: %w", err)
	}
	d.Ring()
	if asleep {
		d.refusals = 0
		return d.sleep(ctx)
	}
	// A writer's commit is usually near. An open transaction, or a frozen relay with the lock, is asked for less often.
	_, err := database.AwaitNotification(ctx, d.conn, min(time.Millisecond<<min(d.refusals, 5), 25*time.Millisecond))
	d.refusals++
	return err
}

// sleep releases the lock once writers ring too often, or a reader has found the rows of a writer that does not ring.
func (d *Doorbell) sleep(ctx context.Context) error {
	asleep, wake := context.WithCancel(ctx)
	defer wake()
	d.wake.Store(&wake)
	began := time.Now()
	for asleep.Err() == nil {
		rung, err := database.AwaitNotification(asleep, d.conn, d.fallback)
		if err != nil && asleep.Err() == nil {
			return err
		}
		d.woken(rung)
		if rung {
			now := time.Now()
			d.notified.Store(&now)
			d.busy.Store(&now)
			if d.Ring(); d.isTooFrequent(now) {
				break
			}
			continue
		}
		d.Ring()
		if asleep.Err() != nil { // a reader has found rows
			break
		}
		if err := d.conn.Ping(ctx); err != nil {
			return fmt.Errorf("ping the doorbell's connection: %w", err)
		}
	}
	d.wake.Store(nil)
	d.Ring() // the readers are waiting for a ring, and must now poll by themselves
	d.learn(time.Since(began))
	d.rows.Store(0)
	d.rate.Store(0)
	d.countedAt = time.Now()
	if err := d.beforeUnlock(ctx); err != nil {
		return err
	}
	return database.Exec(ctx, d.conn, "unlock the doorbell", unlockSQL)
}

// isTooFrequent counts a notification that has arrived at the time now, and reports whether the allowed rate is exceeded.
func (d *Doorbell) isTooFrequent(now time.Time) bool {
	if d.paidUntil.Before(now) {
		d.paidUntil = now
	}
	if d.paidUntil.Sub(now) > burst {
		return true
	}
	d.paidUntil = d.paidUntil.Add(d.gap())
	return false
}

// hasSlowedDown reports whether the recent rows would have used at most three quarters of the allowed rate, even if each had its own
// notification. It counts over at least maxLinger, so that a gap in a heavy load is not mistaken for a low rate.
func (d *Doorbell) hasSlowedDown(now time.Time) bool {
	elapsed := now.Sub(d.countedAt)
	if elapsed < maxLinger {
		return false
	}
	d.countedAt = now
	rows := d.rows.Swap(0)
	d.rate.Store(int64(float64(rows) / elapsed.Seconds()))
	return time.Duration(rows)*d.gap() <= elapsed*3/4
}

// gap is the shortest average time between notifications that is allowed.
func (d *Doorbell) gap() time.Duration {
	if d.CommitTime == nil {
		return minGap
	}
	return max(minGap, 4*d.CommitTime())
}

// dropNotifications drops the old ones: the readers poll anyway. They come without end while a relay that is gone has the lock.
func (d *Doorbell) dropNotifications() {
	now, cancel := context.WithCancel(context.Background())
	cancel()
	for err := error(nil); err == nil; {
		_, err = d.conn.WaitForNotification(now)
	}
}
