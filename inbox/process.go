package inbox

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/processor"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
)

// maxRuns limits how often Process runs a message whose handler keeps returning Busy or Snooze.
const maxRuns = 1000

// defaultRetries is how many failed attempts use up the default retry period in Process, whatever their delays are. A failing job therefore
// becomes a dead letter quickly, and after the same number of attempts each time.
const defaultRetries = 40

// Process runs m as a worker with this configuration would, but without NATS, and retries it immediately until it stops
// failing or becomes a dead letter. Each attempt runs in its own transaction of db. Process is the basis of package jetboxtest, which
// is more convenient.
func (c WorkerConfig) Process(ctx context.Context, db interface {
	Begin(context.Context) (pgx.Tx, error)
}, m *nats.Msg, handlers ...Handler,
) (Outcome, error) {
	c = c.withDefaults(handlers)
	if err := c.validate(handlers); err != nil {
		return Outcome{}, fmt.Errorf("inbox: %w", err)
	}
	var waited time.Duration // the sum of the delays that a worker would have waited
	var attempted time.Duration
	for runs := 1; ; runs++ {
		d := c.local(m, handlers)
		err := pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
			return processor.RunIn(ctx, tx, store.Store{Consumer: c.Consumer}, d, waited, attempted)
		})
		if err != nil {
			return Outcome{}, fmt.Errorf("inbox: process a job on subject %s: %w", m.Subject, err)
		}
		c.report(ctx, d)
		o := outcomeOf(d)
		if o.Verdict != Retry {
			return o, nil
		}
		if runs == maxRuns {
			return o, fmt.Errorf("inbox: a job on subject %s has not finished after %d runs: %w", m.Subject, runs, o.Err)
		}
		if d.Outcome.Kind != delivery.Snoozed || d.HasFailedBefore() {
			waited += d.Outcome.Delay
		}
		if d.Outcome.Kind == delivery.Retry {
			attempted += (d.Handler.Limits.DefaultPeriod() + defaultRetries - 1) / defaultRetries
		}
	}
}
