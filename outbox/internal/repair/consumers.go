package repair

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

const declaredConsumersSQL = `
SELECT DISTINCT ON (consumer) consumer AS name, filters, ack_wait FROM jetbox.worker_handlers WHERE stream = $1 ORDER BY consumer, since DESC`

// RestoreConsumers creates the consumers that workers have declared for an interest stream on an embedded NATS server. A new leader's
// server would otherwise drop the messages of workers that are stopped or have not reconnected yet.
func RestoreConsumers(ctx context.Context, db database.DB, stream jetstream.Stream) error {
	cfg := stream.CachedInfo().Config
	if cfg.Retention != jetstream.InterestPolicy {
		return nil
	}
	type consumer struct {
		Name    string
		Filters []string
		AckWait time.Duration
	}
	consumers, err := database.Collect[consumer](ctx, db, "list the declared consumers", declaredConsumersSQL, cfg.Name)
	for _, c := range consumers {
		_, err := stream.CreateConsumer(ctx, streams.WorkerConsumer(streams.OwnerOf(cfg), c.Name, c.Filters, c.AckWait))
		if err != nil && !errors.Is(err, jetstream.ErrConsumerExists) {
			return fmt.Errorf("restore consumer %s of stream %s: %w", c.Name, cfg.Name, err)
		}
	}
	return err
}
