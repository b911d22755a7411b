package repair

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/streams"
)

const (
	pausedConsumersSQL = `SELECT array_agg(name) FROM jetbox.consumer WHERE paused_until IS NOT NULL AND stream = $1`
	pausedUntilSQL     = `SELECT paused_until FROM jetbox.consumer WHERE stream = $1 AND name = $2`
)

// RestorePauses applies the pauses that are recorded in Postgres to a stream's consumers. An embedded NATS server needs this because,
// during a failover, a pause or resume command may have reached only the previous leader's server. An external server needs it
// only after it has lost data, and is otherwise left alone, because its operator may pause consumers with other tools.
func RestorePauses(ctx context.Context, db database.DB, js jetstream.JetStream, stream string) error {
	var names []string
	err := db.QueryRow(ctx, pausedConsumersSQL, stream).Scan(&names)
	if err != nil {
		return fmt.Errorf("list paused consumers: %w", err)
	}
	for _, name := range names {
		if failed := restorePause(ctx, db, js, stream, name); failed != nil {
			err = errors.Join(err, fmt.Errorf("restore the paused state of consumer %s of stream %s: %w", name, stream, failed))
		}
	}
	return err
}

// restorePause applies the pause that is stored in Postgres to the NATS consumer. It reads NATS first and Postgres second.
// The pause and resume commands write in the opposite order, so restorePause never undoes a concurrent command.
func restorePause(ctx context.Context, db database.DB, js jetstream.JetStream, stream, name string) error {
	consumer, err := js.Consumer(ctx, stream, name)
	if errors.Is(err, jetstream.ErrConsumerNotFound) || errors.Is(err, jetstream.ErrStreamNotFound) {
		return nil // the consumer does not exist yet, and the worker that creates it will apply the pause
	}
	if err != nil {
		return err
	}
	var until *time.Time
	if err := db.QueryRow(ctx, pausedUntilSQL, stream, name).Scan(&until); err != nil {
		return err
	}
	if until == nil || streams.HasPause(consumer.CachedInfo(), *until) {
		return nil
	}
	return streams.SetPause(ctx, js, stream, name, *until)
}
