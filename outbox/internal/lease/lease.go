// Package lease decides which relay may publish. It does not know what that relay does.
package lease

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// ErrFenced reports that this relay has the lease no more: what it knows may be out of date.
var ErrFenced = errors.New("another relay may publish now")

// ErrLost reports a lease that could not be renewed in time.
var ErrLost = fmt.Errorf("Postgres did not renew the lease in time: %w", ErrFenced)

// Lease is the right to publish. Only the database's clock decides when it ends. The process's own clock, which is
// monotonic, tells a relay to stop before that.
type Lease struct {
	mu    sync.Mutex // for conn, while it leads
	rests bool       // it was last renewed for a relay at rest
	Conn  *pgx.Conn
	Owner string
	TTL   time.Duration
	Epoch int64
	until atomic.Pointer[time.Time] // no publishing after this moment
	Rules atomic.Pointer[[]string]  // what jetbox.subject had when the lease was last renewed
}

// Valid reports whether the relay may still publish. A process that was frozen finds its lease over.
func (l *Lease) Valid() bool { return time.Now().Before(*l.until.Load()) }

// Extend counts the term from before the database was asked: never too long.
func (l *Lease) Extend(asked time.Time) { l.until.Store(new(asked.Add(l.TTL))) }

const listenLeaseSQL = `LISTEN jetbox_lease`

// Obstacle is why a relay does not get the lease.
type Obstacle struct {
	Leader  string        // the owner of the lease, or its last owner
	Paused  bool          // an operator wants no publishing
	Resting bool          // the relay that leads is at rest
	Left    time.Duration // until the pause or the lease ends by time
}

// Acquire waits until the lease is free and takes it under a new epoch. It calls standBy each time that it has to wait.
func (l *Lease) Acquire(ctx context.Context, standBy func(Obstacle)) error {
	if err := database.Exec(ctx, l.Conn, "listen for lease", listenLeaseSQL); err != nil {
		return err
	}
	for {
		o, err := l.take(ctx)
		if err != nil || o == nil {
			return err
		}
		standBy(*o)
		if o.Resting {
			err = l.awaitDoorbell(ctx, o.Left)
		} else {
			_, err = database.AwaitNotification(ctx, l.Conn, o.Left)
		}
		if err != nil {
			return err
		}
	}
}

// takeLeaseSQL leaves its lease to a relay at rest, which holds the doorbell's lock. It takes a lease that was renewed
// in the future: the clock has been set back since, and the lease would outlive its holder by as much. That is also why
// a relay waits no longer than a lease lasts, and in a pause no longer than a minute, before it asks again.
// The last column tells awaitDoorbellSQL how long to wait.
const takeLeaseSQL = `
WITH taken AS (
	UPDATE jetbox.relay_lease
	SET epoch = epoch + 1, owner = @owner, renewed_at = clock_timestamp(), expires_at = clock_timestamp() + @ttl, rests_until = 'epoch'
	WHERE coalesce(paused_until <= clock_timestamp(), true) AND (renewed_at > clock_timestamp() + @ttl
		OR expires_at <= clock_timestamp() AND (rests_until <= clock_timestamp() OR pg_try_advisory_xact_lock_shared(116983976849272)))
	RETURNING epoch)
SELECT coalesce((SELECT epoch FROM taken), 0), coalesce(owner, ''), paused, resting, patience,
	set_config('jetbox.patience', ceil(1000 * extract(epoch FROM patience))::text, false)
FROM jetbox.relay_lease,
	LATERAL (SELECT coalesce(paused_until > clock_timestamp(), false) AS paused,
		expires_at <= clock_timestamp() AND rests_until > clock_timestamp() AS resting) AS state,
	LATERAL (SELECT greatest('1 ms', CASE
		WHEN paused THEN least(paused_until - clock_timestamp(), '1 minute')
		WHEN resting THEN rests_until - clock_timestamp()
		ELSE least(expires_at - clock_timestamp(), @ttl) END) AS patience) AS wait`

const setUpLeaseSQL = `SELECT jetbox.set_up_lease()`

// take returns nil if the relay has the lease now.
func (l *Lease) take(ctx context.Context) (*Obstacle, error) {
	asked := time.Now()
	var o Obstacle
	var epoch int64
	err := l.Conn.QueryRow(ctx, takeLeaseSQL, pgx.StrictNamedArgs{"owner": l.Owner, "ttl": l.TTL}).Scan(&epoch, &o.Leader, &o.Paused, &o.Resting, &o.Left, nil)
	if errors.Is(err, pgx.ErrNoRows) { // somebody has emptied the table
		return &o, database.Exec(ctx, l.Conn, "set up lease", setUpLeaseSQL)
	}
	if err != nil {
		return nil, fmt.Errorf("take lease: %w", err)
	}
	if epoch == 0 {
		return &o, nil
	}
	l.Epoch = epoch
	l.Extend(asked)
	return nil, nil
}

// awaitDoorbellSQL waits for the lock that a relay at rest holds, until Postgres frees it because that relay has died.
// The wait has an end because it holds back VACUUM, and because a frozen relay keeps its lock. DO takes no parameters, and
// pg_stat_statements would keep a row for each text: so a setting of the session says how long, in milliseconds.
const awaitDoorbellSQL = `
DO $$ BEGIN
	PERFORM set_config('lock_timeout', current_setting('jetbox.patience'), true);
	PERFORM pg_advisory_xact_lock_shared(116983976849272);
EXCEPTION WHEN lock_not_available OR query_canceled THEN
END $$`

// awaitDoorbell returns when the relay at rest has woken up or died, or after d, which take has just returned.
func (l *Lease) awaitDoorbell(ctx context.Context, d time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, d+l.TTL) // Postgres may be gone without a word
	defer cancel()
	return database.Exec(ctx, l.Conn, "wait for the relay at rest", awaitDoorbellSQL)
}

// renewLeaseSQL also asks what is due, and whether to pause, in the same round trip.
const renewLeaseSQL = `
UPDATE jetbox.relay_lease
SET renewed_at = clock_timestamp(), rests_until = clock_timestamp() + @rest,
	expires_at = CASE WHEN @rest = interval '0' THEN clock_timestamp() + @ttl ELSE expires_at END
WHERE epoch = @epoch AND owner = @owner
RETURNING greatest('0', least(jetbox.next_scheduled() - clock_timestamp(), jetbox.next_repeat() - clock_timestamp(),
		jetbox.next_batch() - clock_timestamp(),
		jetbox.next_look() - clock_timestamp(), '1 hour')),
	coalesce(paused_until > clock_timestamp(), false), jetbox.subject_rules()`

// Renew prolongs the lease, unless another relay has taken it. A relay at rest lets it run out, and it is kept for the
// relay for the time rest. Due is the time until the next scheduled or repeating message, or look at a batch. Paused
// says that an operator wants no publishing.
func (l *Lease) Renew(ctx context.Context, rest time.Duration) (due time.Duration, paused bool, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	asked := time.Now()
	end := *l.until.Load()
	if l.rests || !l.Valid() { // it is kept for this relay, also when it runs out meanwhile
		end = asked.Add(l.TTL)
	}
	ctx, cancel := context.WithDeadlineCause(ctx, end, ErrLost)
	defer cancel()
	var rules []string
	err = l.Conn.QueryRow(ctx, renewLeaseSQL, pgx.StrictNamedArgs{"epoch": l.Epoch, "owner": l.Owner, "ttl": l.TTL, "rest": rest}).
		Scan(&due, &paused, &rules)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return 0, false, ErrFenced
	case errors.Is(context.Cause(ctx), ErrLost):
		return 0, false, ErrLost
	case err != nil:
		return 0, false, fmt.Errorf("renew lease: %w", err)
	}
	if l.rests = rest > 0; !l.rests {
		l.Extend(asked)
	}
	if rules != nil {
		l.Rules.Store(&rules)
	}
	return due, paused, nil
}

// Wake renews the lease if the relay was at rest: only then has so much of it run out.
func (l *Lease) Wake(ctx context.Context) error {
	if time.Until(*l.until.Load()) > l.TTL/2 {
		return nil
	}
	_, _, err := l.Renew(ctx, 0)
	return err
}

const releaseLeaseSQL = `
WITH released AS (
	UPDATE jetbox.relay_lease SET expires_at = 'epoch', rests_until = 'epoch'
	WHERE epoch = $1 AND owner = $2
	RETURNING epoch)
SELECT pg_notify('jetbox_lease', '') FROM released`

// Release gives the lease back, so that a standby takes over at once.
func (l *Lease) Release() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	return database.Exec(ctx, l.Conn, "release lease", releaseLeaseSQL, l.Epoch, l.Owner)
}
