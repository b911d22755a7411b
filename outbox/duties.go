package outbox

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// duty is a periodic task that the leader runs in addition to publishing.
type duty struct {
	name   string
	every  time.Duration
	atRest time.Duration // the interval while the relay is idle; if zero, the normal interval applies
	do     func(context.Context) error
	last   time.Time // when the task last ran; zero means that it is due immediately
	failed error     // the error of the last run
}

// lookEvery is how often the leader checks which tasks are due, so no task runs more often than this. A relay that is
// not idle detects lost messages within this time.
const lookEvery = 5 * time.Second

// due reports whether d should run now. It tolerates a check that comes slightly early.
func (d *duty) due(now time.Time, atRest bool) bool {
	every := d.every
	if atRest {
		every = cmp.Or(d.atRest, every)
	}
	return now.Sub(d.last) > every-lookEvery/2
}

// run runs the task, and reports its result.
func (d *duty) run(ctx context.Context, conn *pgx.Conn, log *slog.Logger) error {
	d.last = time.Now()
	return d.report(ctx, conn, log, d.do(ctx))
}

// report logs the task's error, and returns it only if the connection is lost or ctx is done (see outlive). A repeated error is logged
// only at debug level.
func (d *duty) report(ctx context.Context, conn *pgx.Conn, log *slog.Logger, err error) error {
	level := slog.LevelWarn
	if wait.Alike(d.failed, err) {
		level = slog.LevelDebug
	}
	d.failed = err
	return outlive(ctx, conn, log, level, d.name, err)
}

// outlive logs err and returns nil if the connection is still usable, so that other tasks continue. Otherwise it
// returns err.
func outlive(ctx context.Context, conn *pgx.Conn, log *slog.Logger, level slog.Level, job string, err error) error {
	if err != nil && ctx.Err() == nil && !conn.IsClosed() {
		log.LogAttrs(ctx, level, "a periodic task failed and will be retried", slog.String("job", job), slog.Any("error", err))
		return nil
	}
	return err
}
