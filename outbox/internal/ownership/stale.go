package ownership

import (
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/streamplan"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// staleSQL returns the stream that a relay has seen most recently, and its incarnation. It also returns the work queues that were
// removed from the configuration earlier, or are being removed now. $1 lists the declared streams.
const staleSQL = `
SELECT b.stream, b.stream_created, ARRAY (
	SELECT name FROM jetbox.former_stream WHERE queue UNION SELECT name FROM jetbox.relay_stream WHERE queue AND name <> ALL ($1::text[])) AS former
FROM jetbox.relay_stream s CROSS JOIN LATERAL (
	SELECT * FROM jetbox.relay_batch b WHERE b.stream = s.name AND b.stream_created IS NOT NULL ORDER BY b.seq DESC LIMIT 1) b
ORDER BY b.epoch DESC LIMIT 1`

// DeleteStale deletes the former work queues from this relay's embedded server if the previous leader used a different server. Their
// messages date from this process's earlier term as leader, and have been or will be republished from the outbox, so keeping them would
// deliver them twice. DeleteStale must be called before the streams are declared.
func (o *Owner) DeleteStale(ctx context.Context, db database.DB, want []jetstream.StreamConfig) error {
	if !o.OwnBroker {
		return nil
	}
	type row struct {
		Stream        string
		StreamCreated int64
		Former        []string
	}
	seen, err := database.Collect[row](ctx, db, "list the former work queues", staleSQL, streamplan.Names(want))
	if err != nil || len(seen) == 0 || len(seen[0].Former) == 0 {
		return err
	}
	info, err := streams.Info(ctx, o.JS, seen[0].Stream)
	if err == nil && streams.IsOf(info, seen[0].StreamCreated) {
		return nil
	}
	for _, name := range seen[0].Former {
		if err == nil || errors.Is(err, jetstream.ErrStreamNotFound) {
			err = o.JS.DeleteStream(ctx, name)
		}
	}
	if err != nil && !errors.Is(err, jetstream.ErrStreamNotFound) {
		return fmt.Errorf("delete the work queues that remain from this process's earlier term as leader: %w", err)
	}
	return nil
}

// DeleteOutdated deletes a work queue from an embedded server if NATS cannot change it to the declared storage or retention, and the
// stream has since moved to another server. Its messages would be discarded anyway the next time this process becomes the leader.
// The streams in want must have been marked by streamplan.Mark.
func DeleteOutdated(ctx context.Context, js jetstream.JetStream, want []jetstream.StreamConfig) error {
	for _, cfg := range want {
		info, err := streams.Info(ctx, js, cfg.Name)
		if errors.Is(err, jetstream.ErrStreamNotFound) {
			continue
		} else if err != nil {
			return err
		}
		if has := info.Config; has.Retention != jetstream.WorkQueuePolicy || has.Retention == cfg.Retention && has.Storage == cfg.Storage ||
			streams.OwnerOf(cfg).Other(has.Metadata) != "" {
			continue
		}
		if current := streams.PublishedTo(cfg); current != 0 && !streams.IsOf(info, current) {
			err = js.DeleteStream(ctx, cfg.Name)
		}
		if err != nil {
			return fmt.Errorf("delete the outdated copy of stream %s: %w", cfg.Name, err)
		}
	}
	return nil
}
