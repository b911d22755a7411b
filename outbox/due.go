package outbox

import (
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
	conns   postgres.Borrower
	upkeep  *upkeep
	waiting chan<- struct{} // wakes the part of the relay that gives turns
	log     *slog.Logger

	conn        *pgx.Conn // the connection for the current run of the tasks
	hasObsolete bool      // some schedules belong only to processes that have stopped
}

// Run runs the tasks after each signal on due, until ctx is done.
func (s *scheduler) Run(ctx context.Context, due <-chan struct{}) error {
	defer s.conns.Close(ctx)
	check := &duty{name: "look for obsolete schedules", do: s.findObsolete}
	drop := &duty{name: "remove the schedules of stopped processes", do: s.upkeep.settings.dropObsoleteSchedules}
	release := []*duty{
		{name: "enqueue scheduled jobs", do: s.enqueueDue},
		{name: "check batches", do: s.countBatches},
		{name: "expire overdue answers", do: s.endWaits},
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(lookEvery):
			s.conns.CloseUnneeded(ctx)
		case <-due:
			err := s.runEach(ctx, check)
			if err == nil && s.hasObsolete { // their handlers may be gone, so they must not run again
				err = s.upkeep.exclusively(ctx, func() error { return drop.run(ctx, s.upkeep.conn, s.log) })
			}
			if err == nil {
				err = s.runEach(ctx, release...)
			}
			if err != nil {
				return wait.UnlessDone(ctx, err)
			}
			wait.Signal(s.waiting) // a job that waits in Postgres may be due, and endWaits may have added some
		}
	}
}

func (s *scheduler) runEach(ctx context.Context, tasks ...*duty) error {
	conn, release, err := s.conns.Acquire(ctx, false)
	if err != nil {
		return err
	}
	defer release()
	s.conn = conn
	for _, d := range tasks {
		if err := d.run(ctx, conn, s.log); err != nil {
			return err
		}
	}
	return nil
}

func (s *scheduler) findObsolete(ctx context.Context) (err error) {
	s.hasObsolete, err = database.Value[bool](ctx, s.conn, "look for obsolete schedules", `SELECT EXISTS (`+obsoleteRepeatsSQL+`)`)
	return err
}

func (s *scheduler) enqueueDue(ctx context.Context) error {
	return schedules.EnqueueDue(ctx, s.conn, s.log)
}

const countBatchesSQL = `SELECT jetbox.count_batches()`

// countBatches checks the progress of batches, and enqueues the final job of those that have ended.
func (s *scheduler) countBatches(ctx context.Context) error {
	for more, rounds := true, 0; more && rounds < 20; rounds++ { // the next renewal of the lease signals any remaining work
		if err := s.conn.QueryRow(ctx, countBatchesSQL).Scan(&more); err != nil {
			return fmt.Errorf("check batches: %w", err)
		}
	}
	return nil
}

// endWaits retries the messages that timed out waiting for an external answer.
func (s *scheduler) endWaits(ctx context.Context) error {
	return database.Exec(ctx, s.conn, "run a periodic task", `SELECT jetbox.end_waits()`)
}
