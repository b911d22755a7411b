package operator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/streams"
)

const otherPausesSQL = `SELECT name, filters FROM jetbox.consumer WHERE stream = $1 AND name <> $2 AND queue AND paused_until IS NOT NULL`

// pauseReplaced copies the pause state of c to the paused consumers that c has replaced, which no longer exist in NATS. Otherwise, if a
// rollback recreated such a consumer, it would be paused again even though the pause has since been lifted.
func pauseReplaced(ctx context.Context, db database.DB, js jetstream.JetStream, c *jetstream.ConsumerInfo, until time.Time) error {
	type other struct {
		Name    string
		Filters []string
	}
	others, err := database.Collect[other](ctx, db, "list paused consumers", otherPausesSQL, c.Stream, c.Name)
	for _, o := range others {
		if !streams.Overlap(o.Filters, streams.Filters(c.Config)) {
			continue
		}
		_, failed := js.Consumer(ctx, c.Stream, o.Name)
		if errors.Is(failed, jetstream.ErrConsumerNotFound) {
			failed = database.Transact(ctx, db, func(tx pgx.Tx) error {
				_, err := tx.Exec(ctx, setPauseSQL, c.Stream, o.Name, until, o.Filters)
				return err
			})
		}
		if failed != nil {
			err = errors.Join(err, fmt.Errorf("update the pause of the former consumer %s: %w", o.Name, failed))
		}
	}
	return err
}
