package subscription

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/outbox/internal/metrics"
)

// stallAfter is how long a subscription may go without either advancing or finding itself at the end of its stream.
const stallAfter = 10 * time.Second

// Stalled is the prefix of the problem that is recorded when a subscription makes no progress but has no persistent error.
// Earlier releases also write and compare it, so it must not change.
const Stalled = "stalled: no progress for at least 10 seconds"

// Runner runs a subscription, restarts it after errors, and measures its progress independently of these errors.
type Runner struct {
	Config
	Connect func(context.Context) (*pgx.Conn, error)
	Log     *slog.Logger
	Metrics metrics.Subscription
	Report  func(error) // receives the reason why the subscription is not reading, or nil when it has resumed

	mu         sync.Mutex
	progressed time.Time // when the subscription last advanced, or was at the end of its stream
	readUntil  time.Time // the events before this time have been read
	lag        uint64
	lastErr    error // the last error since the subscription made progress
	problem    error // the problem that has been reported since the subscription made progress
}

// hasProblem reports whether a problem has been recorded. The problem is cleared only when the position is saved.
func (r *Runner) hasProblem() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.problem != nil
}

// noteLag records how far a position is behind the stream.
func (r *Runner) noteLag(at position) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lag, r.readUntil = at.Lag, at.readUntil()
}

// noteProgress records that the importer has advanced, or is already at the end of the stream.
func (r *Runner) noteProgress(ctx context.Context, at position) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.problem != nil {
		r.Log.LogAttrs(ctx, slog.LevelInfo, "the subscription has resumed")
		r.Report(nil)
	}
	r.progressed, r.lag, r.readUntil, r.lastErr, r.problem = time.Now(), at.Lag, at.readUntil(), nil, nil
	r.measure()
}

// noteError logs err, and reports whether it is a problem. An interruption counts as a problem only if the subscription stalls.
func (r *Runner) noteError(ctx context.Context, err error) (isProblem bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	level, text := slog.LevelWarn, "the subscription has stopped, and will be retried"
	if isProblem = !errors.Is(err, ErrInterrupted); !isProblem {
		level, text = slog.LevelInfo, "the subscription is checking its position again"
	}
	// A gap keeps growing while the stream is empty, so two gaps count as the same error even if their texts differ.
	if gapOf(r.lastErr) != nil && gapOf(err) != nil || wait.Alike(r.lastErr, err) {
		level = slog.LevelDebug
	} else if gapOf(err) != nil {
		level = slog.LevelError
	}
	r.Log.LogAttrs(ctx, level, text, slog.Any("error", err))
	if r.lastErr = err; isProblem {
		r.problem = err
		r.Report(err)
	}
	r.measure()
	return isProblem
}

func gapOf(err error) *streams.Gap {
	gap, _ := errors.AsType[*streams.Gap](err)
	return gap
}

// measure updates the metrics. The caller holds r.mu.
func (r *Runner) measure() (stalled bool) {
	p := metrics.Progress{Lag: r.lag, Stalled: time.Since(r.progressed) > stallAfter, Gap: gapOf(r.problem) != nil, Reading: r.problem == nil}
	if p.Lag > 0 || p.Stalled || !p.Reading {
		p.Behind = max(0, time.Since(r.readUntil))
	}
	r.Metrics.Measure(p)
	return p.Stalled
}

var errNoError = errors.New("the relay is still waiting for NATS or Postgres")

// watch keeps the metrics current, and reports a stall. It does not depend on the importer, which may be blocked.
func (r *Runner) watch(ctx context.Context) {
	var recorded time.Time
	for wait.Sleep(ctx, time.Second) {
		r.mu.Lock()
		stalled := r.measure()
		if stalled && r.problem == nil {
			r.problem = fmt.Errorf("%s: %w", Stalled, cmp.Or(r.lastErr, errNoError))
			r.Log.LogAttrs(ctx, slog.LevelWarn, "the subscription is stalled", slog.Any("error", r.problem))
			r.Report(r.problem)
		}
		r.mu.Unlock()
		if stalled && time.Since(recorded) > checkEvery {
			recorded = time.Now()
			limited, cancel := context.WithTimeout(ctx, checkEvery)
			if conn, err := r.Connect(limited); err == nil { // the importer reports an unreachable database
				r.record(limited, conn)
				_ = database.Close(ctx, conn) // the server notices a closed socket too
			}
			cancel()
		}
	}
}

const problemSQL = `
UPDATE jetbox.subscription SET checked_at = clock_timestamp(), problem = $2, gap_until = coalesce($3, gap_until), lag = $4 WHERE stream = $1`

const resumedSQL = `UPDATE jetbox.subscription SET problem = NULL, gap_until = NULL WHERE stream = $1`

// record stores the current problem, for jetbox status.
func (r *Runner) record(ctx context.Context, conn *pgx.Conn) {
	r.mu.Lock()
	problem, lag := r.problem, r.lag
	r.mu.Unlock()
	if problem == nil {
		return
	}
	var until *time.Time
	if gap := gapOf(problem); gap != nil {
		until = &gap.Until
	}
	err := database.Exec(ctx, conn, "record the subscription's problem", problemSQL, r.Stream, deadletter.Text(problem.Error()), until, lag)
	if err == nil && !r.hasProblem() { // the importer has resumed meanwhile
		err = database.Exec(ctx, conn, "clear the subscription's problem", resumedSQL, r.Stream)
	}
	if err != nil && ctx.Err() == nil {
		r.Log.LogAttrs(ctx, slog.LevelWarn, "jetbox status cannot show why the subscription has stopped", slog.Any("error", err))
	}
}
