package inbox

import (
	"context"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// pingPostgres returns nil if Postgres answers. The queues share their pings, so that an idle worker needs only one connection.
func (w *Worker) pingPostgres(ctx context.Context) error {
	_, err, _ := w.pings.Do("", func() (any, error) { return nil, w.listing.Ping(ctx) })
	return err
}

// watchPostgres calls stepAside if Postgres goes silent before ctx is done.
func (w *queueWorker) watchPostgres(ctx context.Context, stepAside func(error)) {
	if err := wait.Silence(ctx, "Postgres", w.pingPostgres); err != nil {
		stepAside(err)
		w.postgres.CutOff()
	}
}
