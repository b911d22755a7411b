package outbox

import (
	"context"
	"log/slog"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/natsconn"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/outbox/internal/lease"
)

// acquire waits for the lease. A relay with a server of its own leaves the election as soon as that server stops, because
// it could not publish if it won. Any other relay does so when NATS goes silent.
func (l *leader) acquire(ctx context.Context) error {
	ctx, refuse := context.WithCancelCause(ctx)
	defer refuse(nil)
	g, waiting := errgroup.WithContext(ctx)
	watching, done := context.WithCancel(waiting)
	g.Go(func() error {
		defer done()
		return l.lease.Acquire(waiting, func(o lease.Obstacle) {
			if err := l.standBy(waiting, o); err != nil {
				refuse(err)
			}
		})
	})
	g.Go(func() error { return natsconn.Watch(watching, l.nc) })
	if l.cfg.OwnBroker {
		g.Go(func() error { return l.watch(watching) })
	}
	err := g.Wait()
	if cause := context.Cause(ctx); database.IsRefused(cause) {
		return cause
	}
	return err
}

// answerCopies tells copies of the database that their original is running, until stop is called or the connection to NATS is closed.
func (l *leader) answerCopies(ctx context.Context, conn *pgx.Conn) (stop func() error, err error) {
	return streams.OwnerOf(l.cfg.Streams[0]).AnswerCopies(ctx, conn, l.nc, l.connectForCopies)
}

func (l *leader) connectForCopies(ctx context.Context) (*pgx.Conn, error) {
	return l.connect(ctx, "copies", nil)
}

// standBy runs while the relay is waiting for the lease. It measures the lag only during a pause, because at other times
// the leader measures it. It returns an error only if a schedule is refused.
func (l *leader) standBy(ctx context.Context, o lease.Obstacle) error {
	s := &settings{program: l.program, conn: l.lease.Conn, log: l.cfg.Logger}
	if o.Leader != l.sharedWith {
		done, err := s.writeAsStandby(ctx, o.Leader)
		if done {
			l.sharedWith = o.Leader
		} else if database.IsRefused(err) {
			return err
		} else if err != nil && ctx.Err() == nil {
			l.cfg.Logger.LogAttrs(ctx, slog.LevelWarn, "could not store the schedules and rules, will retry", slog.Any("error", err))
		}
	}
	if !o.Paused && !l.tried {
		l.tryStreams(ctx)
	}
	if o.Paused || l.tried {
		l.health.recoverAll() // a standby relay counts as healthy
	}
	l.m.MeasureLag(ctx, l.lease.Conn, o.Paused)
	l.m.Retrying.Set(0)
	l.m.Waiting.Reset()
	l.m.Waiting.WithLabelValues("").Set(0)
	if o.Paused && !l.paused {
		l.cfg.Logger.LogAttrs(ctx, slog.LevelInfo, "relay is paused", slog.String("owner", l.cfg.Owner))
		// If the database was replicated during the pause, there is no leader to advance the sequences. Resuming the relay
		// needs the audit log's sequence to be up to date.
		_ = s.write(ctx, "advance the sequences", `SELECT jetbox.advance_sequences()`) // a lost connection also ends the wait for the lease
	}
	l.paused = o.Paused
	return nil
}

// tryStreams keeps a standby from becoming ready until NATS has accepted its stream settings. Otherwise a rolling
// deployment could stop the current leader even though this relay is unable to take over.
func (l *leader) tryStreams(ctx context.Context) {
	limited, cancel := context.WithTimeout(ctx, l.cfg.Lease)
	defer cancel()
	var err error
	if !l.cfg.VerifyStreams {
		err = natsconn.Explain(l.nc, streams.Try(limited, l.js, l.cfg.Streams))
	}
	if l.tried = err == nil; l.tried || ctx.Err() != nil {
		return
	}
	if before := l.health.err(); !wait.Alike(before, err) {
		l.cfg.Logger.LogAttrs(ctx, slog.LevelWarn, "this relay could not take over from the leader, so it is not ready", slog.Any("error", err))
	}
	l.health.recoverAll()
	l.health.fail("", err)
}
