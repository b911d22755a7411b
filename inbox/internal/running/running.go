// Package running lists long-running calls in jetbox.running, where operators can see them, and stops calls whose
// message was cancelled. The SQL side is in migrations/functions/running.sql.
package running

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"
	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/singleflight"

	"github.com/jetboxhq/jetbox/inbox/internal/call"
	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/database/pool"
	"github.com/jetboxhq/jetbox/internal/wait"
)

const (
	longCall  = time.Second            // a call that takes longer gets a row in jetbox.running
	lookEvery = 250 * time.Millisecond // the polling interval; each row is written at most once per second
	listEvery = 3 * time.Second        // how often an unchanged row is renewed
	listedFor = 10 * time.Second       // how long a row stays valid after it was written
	idleFor   = 30 * time.Second       // how long the connection stays open after it was last needed
)

// Connection is how the lists of all queues reach Postgres. They use the pool, and open one connection outside of it while the handlers
// are occupying all of the pool's connections.
type Connection struct {
	Pool *pgxpool.Pool

	pings  singleflight.Group
	mu     sync.Mutex // guards the fields below, and the state of every List
	conn   *pgx.Conn
	needed time.Time // when conn was last needed
}

// List maintains one worker's rows in jetbox.running.
type List struct {
	*Connection
	Calls    *call.Calls
	Consumer string
	Log      *slog.Logger

	stopped bool // Run has returned
	rows    map[uuid.UUID]listed
	asked   time.Time // when the list last checked for cancelled messages
}

// listed is a row as it was last written.
type listed struct {
	message  *delivery.Delivery
	call     *call.Call
	progress call.Progress
	cursor   *string
	at       time.Time
}

// Run maintains the rows until ctx is done, and then deletes them. Errors are only logged, because they affect only
// what operators can see.
func (l *List) Run(ctx context.Context) {
	for wait.Sleep(ctx, lookEvery) {
		if err := l.look(ctx); err != nil && ctx.Err() == nil {
			l.Log.LogAttrs(ctx, slog.LevelDebug, "could not update the list of running jobs, will retry", slog.Any("error", err))
			wait.Sleep(ctx, longCall)
		}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stopped = true
	if len(l.rows) > 0 {
		if err := l.write(ctx, nil); err != nil {
			l.Log.LogAttrs(ctx, slog.LevelDebug, "could not clear the list of running jobs; its entries expire in a few seconds", slog.Any("error", err))
		}
	}
	l.close(ctx)
}

// ListAll writes a row for every external call that is running, regardless of its duration. Once it has returned nil,
// other workers can see these calls.
func (l *List) ListAll(ctx context.Context) error {
	l.Calls.Expose()
	return l.look(ctx)
}

func (l *List) close(ctx context.Context) {
	if l.conn != nil {
		_ = l.conn.Close(ctx) // there is nothing left to send, so an error does not matter
		l.conn = nil
	}
}

func (l *List) look(ctx context.Context) (err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.stopped {
		return nil
	}
	defer func() {
		if err != nil {
			l.close(ctx)
		}
	}()
	long := map[uuid.UUID]listed{}
	for _, c := range l.Calls.Longer(longCall) {
		for _, d := range c.Messages {
			long[d.Env.ID] = listed{message: d, call: c}
		}
	}
	if time.Since(l.needed) > idleFor {
		l.close(ctx)
	}
	if len(long)+len(l.rows) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, listedFor)
	defer cancel()
	return l.write(ctx, long)
}

var workerName = sync.OnceValue(func() string {
	host, _ := os.Hostname() // empty after an error
	return fmt.Sprintf("%s/%d", cmp.Or(host, "localhost"), os.Getpid())
})

// connectAs opens a connection outside of the pool, using the pool's configuration.
func connectAs(ctx context.Context, db *pgxpool.Pool) (*pgx.Conn, error) {
	cfg := pool.ConfigOf(db)
	conn, err := database.BeforeConnect(cfg.BeforeConnect).Apply(ctx, cfg.ConnConfig)
	if err != nil {
		return nil, err
	}
	return database.Open(ctx, conn)
}

// send runs b. The caller holds c.mu.
func (c *Connection) send(ctx context.Context, b *pgx.Batch) error {
	if c.conn == nil || c.conn.IsClosed() {
		brief, cancel := context.WithTimeout(ctx, 2*lookEvery)
		defer cancel()
		conn, err := pool.Acquire(brief, c.Pool)
		if err == nil {
			defer conn.Release()
			var tx pgx.Batch // the pool's sessions may have the application's settings
			tx.Queue(`BEGIN ISOLATION LEVEL READ COMMITTED`)
			tx.Queue(database.OursForGoodSQL)
			tx.QueuedQueries = append(tx.QueuedQueries, b.QueuedQueries...)
			tx.Queue(`COMMIT`)
			return conn.SendBatch(ctx, &tx).Close()
		}
		if c.conn, err = connectAs(ctx, c.Pool); err != nil {
			return fmt.Errorf("connect to Postgres: %w", err)
		}
		c.needed = time.Now()
	}
	return c.conn.SendBatch(ctx, b).Close()
}

// write updates the rows to match the long-running calls in long, and stops the calls whose message was cancelled.
func (l *List) write(ctx context.Context, long map[uuid.UUID]listed) (err error) {
	var b pgx.Batch
	var gone, due []pgtype.UUID
	var moved []*delivery.Delivery
	var subjects, notes []string
	var attempts []int
	var ages, timeouts []time.Duration
	var percents []float32
	for id, now := range long {
		now.progress, now.cursor = now.call.Progress(id), now.call.Cursor()
		row := l.rows[id]
		age := time.Since(row.at)
		if row.call == now.call && age < listEvery && (age < time.Second || row.progress == now.progress && row.cursor == now.cursor) {
			long[id] = row
			continue
		}
		now.at = time.Now()
		long[id] = now
		// The cursor of a call that has ended is not saved, because the call's COMMIT removes the cursor.
		if now.cursor != row.cursor && !now.call.HasEnded() {
			moved = append(moved, now.message)
		}
		due, subjects, attempts = append(due, now.message.ID()), append(subjects, now.message.Subject()), append(attempts, now.message.Attempt)
		ages, percents, notes = append(ages, time.Since(now.call.Began)), append(percents, now.progress.Percent), append(notes, now.progress.Note)
		timeouts = append(timeouts, now.message.Handler.Limits.Timeout)
		if row.call != now.call { // any existing row is from a crashed worker or an earlier attempt
			gone = append(gone, now.message.ID())
		}
	}
	for id, row := range l.rows {
		if _, goesOn := long[id]; !goesOn {
			gone = append(gone, row.message.ID())
		}
	}
	if len(gone) > 0 {
		b.Queue(unlistSQL, l.Consumer, gone)
	}
	if len(due) > 0 {
		b.Queue(listSQL, l.Consumer, workerName(), listedFor, due, subjects, attempts, ages, percents, notes, timeouts)
	}
	store.Store{Consumer: l.Consumer}.KeepCursors(&b, moved, func(d *delivery.Delivery) *string { return long[d.Env.ID].cursor })
	if len(long) > 0 && time.Since(l.asked) >= time.Second {
		l.asked = time.Now()
		l.askCancelled(ctx, &b, long)
	}
	if b.Len() == 0 {
		return nil
	}
	if err := l.send(ctx, &b); err != nil {
		return err
	}
	l.rows = long
	return nil
}

// unlistSQL deletes rows from jetbox.running. It keeps a row if it holds progress that an HTTP endpoint reported before
// the worker listed the message.
const unlistSQL = `DELETE FROM jetbox.running WHERE consumer = $1 AND worker <> '' AND message_id = ANY ($2::uuid[])`

const listSQL = `
INSERT INTO jetbox.running AS r (message_id, consumer, subject, worker, attempt, started_at, expires_at, percent, note, timeout)
SELECT id, $1, subject, $2, attempt, clock_timestamp() - age, clock_timestamp() + $3::interval, nullif(percent, -1), nullif(note, ''), timeout
FROM unnest($4::uuid[], $5::text[], $6::int[], $7::interval[], $8::real[], $9::text[], $10::interval[]) AS l (id, subject, attempt, age, percent, note, timeout) ORDER BY id
ON CONFLICT (message_id, consumer) DO UPDATE SET subject = excluded.subject, worker = excluded.worker, attempt = excluded.attempt, timeout = excluded.timeout,
	started_at = CASE r.worker WHEN '' THEN excluded.started_at ELSE r.started_at END, expires_at = excluded.expires_at,
	percent = coalesce(excluded.percent, r.percent), note = coalesce(excluded.note, r.note)`

// cancelledSQL finds the running messages that have ended in the meantime, because they were cancelled or another
// worker finished them first.
const cancelledSQL = `SELECT id FROM jetbox.recorded_facts($1, $2) WHERE is_done OR is_dead OR awaits_answer`

func (l *List) askCancelled(ctx context.Context, b *pgx.Batch, long map[uuid.UUID]listed) {
	var ds []*delivery.Delivery
	for _, r := range long {
		ds = append(ds, r.message)
	}
	store.Ask(b, ds, func(d *delivery.Delivery) {
		c := long[d.Env.ID].call
		if c.HasEnded() || c.IsCancelled() { // the handler has already returned, or has already been told to stop
			return
		}
		l.Log.LogAttrs(ctx, slog.LevelInfo, "stopping a handler because its job was cancelled or another worker has finished it", slog.String("message_id", d.Env.ID.String()))
		c.Cancel()
	}, nil, cancelledSQL, l.Consumer, delivery.IDs(ds))
}
