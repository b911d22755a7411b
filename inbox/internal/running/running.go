// Package running keeps the rows of long calls in jetbox.running, so that people see them, and ends the calls whose
// message was cancelled. Its counterpart in SQL is migrations/functions/running.sql.
package running

import (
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

	"github.com/jetboxhq/jetbox/inbox/internal/call"
	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

const (
	longCall  = time.Second            // a call that takes longer gets a row in jetbox.running
	lookEvery = 250 * time.Millisecond // between two looks at what goes on; a row is written once a second at most
	listEvery = 3 * time.Second        // between two writes of a row that has no news
	listedFor = 10 * time.Second       // how long a row counts after it was written
	idleFor   = 30 * time.Second       // how long the connection stays open after the last long call
)

// List keeps the rows of one worker. It has a connection of its own: the handlers may use all of the pool.
type List struct {
	Pool     *pgxpool.Pool // for its configuration: the List connects outside of it
	Calls    *call.Calls
	Consumer string
	Log      *slog.Logger

	mu      sync.Mutex // guards the fields below
	stopped bool       // Run has returned
	conn    *pgx.Conn
	rows    map[uuid.UUID]listed
	needed  time.Time // when there was last a long-running call or a listed row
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

// Run keeps the rows until ctx is done, and then removes them. An error only means that people see less.
func (l *List) Run(ctx context.Context) {
	for wait.Sleep(ctx, lookEvery) {
		if err := l.look(ctx); err != nil && ctx.Err() == nil {
			l.Log.LogAttrs(ctx, slog.LevelDebug, "what is at work cannot be listed, will try again", slog.Any("error", err))
			wait.Sleep(ctx, longCall)
		}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stopped = true
	if l.conn != nil && len(l.rows) > 0 {
		if err := l.write(ctx, nil); err != nil {
			l.Log.LogAttrs(ctx, slog.LevelDebug, "what was at work stays listed for some seconds", slog.Any("error", err))
		}
	}
	l.close(ctx)
}

// ListAll lists every external call that is running, however short it is. When it returns nil, other workers can see these
// calls.
func (l *List) ListAll(ctx context.Context) error {
	l.Calls.Expose()
	return l.look(ctx)
}

func (l *List) close(ctx context.Context) {
	if l.conn != nil {
		_ = l.conn.Close(ctx) // nothing is left to be said on it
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
	if len(long)+len(l.rows) == 0 {
		if time.Since(l.needed) > idleFor {
			l.close(ctx)
		}
		return nil
	}
	l.needed = time.Now()
	ctx, cancel := context.WithTimeout(ctx, listedFor)
	defer cancel()
	if l.conn == nil || l.conn.IsClosed() {
		if l.conn, err = connectAs(ctx, l.Pool); err != nil {
			return fmt.Errorf("connect: %w", err)
		}
	}
	return l.write(ctx, long)
}

var workerName = sync.OnceValue(func() string {
	host, err := os.Hostname()
	if err != nil {
		host = "localhost"
	}
	return fmt.Sprintf("%s/%d", host, os.Getpid())
})

// connectAs opens a connection as the pool does, and not in it.
func connectAs(ctx context.Context, pool *pgxpool.Pool) (*pgx.Conn, error) {
	cfg := pool.Config()
	conn, err := database.BeforeConnect(cfg.BeforeConnect).Apply(ctx, cfg.ConnConfig)
	if err != nil {
		return nil, err
	}
	database.OwnDriver(conn)
	database.OwnSessions(&conn.Config)
	return pgx.ConnectConfig(ctx, conn)
}

// write brings the rows up to date with long, and ends the calls whose message was cancelled.
func (l *List) write(ctx context.Context, long map[uuid.UUID]listed) error {
	var b pgx.Batch
	var gone, due []pgtype.UUID
	var moved []*delivery.Delivery
	var subjects, notes []string
	var attempts []int
	var ages []time.Duration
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
		if now.cursor != row.cursor && !now.call.HasEnded() { // its COMMIT removes the cursor
			moved = append(moved, now.message)
		}
		due, subjects, attempts = append(due, now.message.ID()), append(subjects, now.message.Subject()), append(attempts, now.message.Attempt)
		ages, percents, notes = append(ages, time.Since(now.call.Began)), append(percents, now.progress.Percent), append(notes, now.progress.Note)
		if row.call != now.call { // what is there is of a worker that has died, or of an earlier attempt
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
		b.Queue(listSQL, l.Consumer, workerName(), listedFor, due, subjects, attempts, ages, percents, notes)
	}
	store.Store{Consumer: l.Consumer}.KeepCursors(&b, moved, func(d *delivery.Delivery) *string { return long[d.Env.ID].cursor })
	if len(long) > 0 && time.Since(l.asked) >= time.Second {
		l.asked = time.Now()
		l.askCancelled(ctx, &b, long)
	}
	if b.Len() == 0 {
		return nil
	}
	if err := l.conn.SendBatch(ctx, &b).Close(); err != nil {
		return err
	}
	l.rows = long
	return nil
}

// unlistSQL leaves what an HTTP endpoint has said before its message was listed.
const unlistSQL = `DELETE FROM jetbox.running WHERE consumer = $1 AND worker <> '' AND message_id = ANY ($2::uuid[])`

const listSQL = `
INSERT INTO jetbox.running AS r (message_id, consumer, subject, worker, attempt, started_at, expires_at, percent, note)
SELECT id, $1, subject, $2, attempt, clock_timestamp() - age, clock_timestamp() + $3::interval, nullif(percent, -1), nullif(note, '')
FROM unnest($4::uuid[], $5::text[], $6::int[], $7::interval[], $8::real[], $9::text[]) AS l (id, subject, attempt, age, percent, note) ORDER BY id
ON CONFLICT (message_id, consumer) DO UPDATE SET subject = excluded.subject, worker = excluded.worker, attempt = excluded.attempt,
	started_at = CASE r.worker WHEN '' THEN excluded.started_at ELSE r.started_at END, expires_at = excluded.expires_at,
	percent = coalesce(excluded.percent, r.percent), note = coalesce(excluded.note, r.note)`

// cancelledSQL asks which messages at work have ended meanwhile: somebody has cancelled them, or another worker was faster.
const cancelledSQL = `SELECT id FROM jetbox.inbox_state($1, $2, $3) WHERE kind IN ('done', 'dead', 'awaited')`

func (l *List) askCancelled(ctx context.Context, b *pgx.Batch, long map[uuid.UUID]listed) {
	var ds []*delivery.Delivery
	for _, r := range long {
		ds = append(ds, r.message)
	}
	store.Ask(b, ds, func(d *delivery.Delivery) {
		if long[d.Env.ID].call.HasEnded() { // no handler is left to stop
			return
		}
		l.Log.LogAttrs(ctx, slog.LevelInfo, "handler is stopped: its message was cancelled, or another worker has done it", slog.String("message_id", d.Env.ID.String()))
		long[d.Env.ID].call.Cancel()
	}, nil, cancelledSQL, l.Consumer, delivery.IDs(ds), delivery.Dates(ds))
}
