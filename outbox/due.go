package outbox

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/outbox/internal/postgres"
	"github.com/jetboxhq/jetbox/outbox/internal/schedules"
)

// scheduler releases the jobs that are due. It runs concurrently with the periodic maintenance, so that a slow task cannot delay them.
type scheduler struct {
	conns    postgres.Borrower
	program  program
	obsolete chan<- struct{} // wakes the maintenance task that removes obsolete schedules
	waiting  chan<- struct{} // wakes the part of the relay that gives turns
	log      *slog.Logger

	finding, enqueueing, counting, expiring duty // each remembers its last error
}

// Run releases the due jobs after each signal on due, until ctx is done.
func (s *scheduler) Run(ctx context.Context, due <-chan struct{}) error {
	defer s.conns.Close(ctx)
	s.finding.name, s.enqueueing.name = "look for obsolete schedules", "enqueue scheduled jobs"
	s.counting.name, s.expiring.name = "check batches", "expire overdue answers"
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(lookEvery):
			s.conns.CloseUnneeded(ctx)
		case <-due:
			if err := s.releaseDue(ctx); err != nil {
				return wait.UnlessDone(ctx, err)
			}
			wait.Signal(s.waiting) // a job that waits in Postgres may be due, and endWaits may have added some
		}
	}
}

// releaseDue runs each task once. It returns an error only if the connection is lost or ctx is done.
func (s *scheduler) releaseDue(ctx context.Context) error {
	conn, release, err := s.conns.Acquire(ctx, false)
	if err != nil {
		return err
	}
	defer release()
	// Obsolete schedules must not run again, because their handlers may be gone. They are skipped until a maintenance task removes them.
	obsolete, err := s.program.obsoleteSchedules(ctx, conn)
	if len(obsolete) > 0 {
		wait.Signal(s.obsolete)
	}
	return cmp.Or(
		s.finding.report(ctx, conn, s.log, err),
		s.enqueueing.report(ctx, conn, s.log, schedules.EnqueueDue(ctx, conn, s.log, obsolete)),
		s.counting.report(ctx, conn, s.log, countBatches(ctx, conn)),
		s.expiring.report(ctx, conn, s.log, endWaits(ctx, conn)))
}

const countBatchesSQL = `SELECT jetbox.count_batches()`

// countBatches checks the progress of batches, and enqueues the final job of those that have ended.
func countBatches(ctx context.Context, conn *pgx.Conn) error {
	for more, rounds := true, 0; more && rounds < 20; rounds++ { // the next renewal of the lease signals any remaining work
		if err := conn.QueryRow(ctx, countBatchesSQL).Scan(&more); err != nil {
			return fmt.Errorf("check batches: %w", err)
		}
	}
	return nil
}

// endWaits retries the messages that timed out waiting for an external answer.
func endWaits(ctx context.Context, conn *pgx.Conn) error {
	return database.Exec(ctx, conn, "run a periodic task", `SELECT jetbox.end_waits()`)
}
