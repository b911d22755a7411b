package ownership

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/declared"
)

// noteEventsSQL leaves the flag "events" set while the subscribers are stopped. It clears the flag if the stream has a consumer that is not
// registered in this database, because that consumer may be calling jetbox.payload.
const noteEventsSQL = `
UPDATE jetbox.relay_stream SET events = NOT events
WHERE name = $1 AND events <> ((events OR $2) AND coalesce($3::text[], '{}') <@ ARRAY (SELECT c.name FROM jetbox.consumer c WHERE c.stream = $1))`

// NoteEvents records whether a stream carries events for other services, in which case jetbox.keep_payload refuses
// payloads that they could not read. A stream with retention "limits" counts as carrying events if it has had a subscriber, or if the
// relay has a work queue for the jobs of this database.
func (o *Owner) NoteEvents(ctx context.Context, db database.DB, s *declared.Stream) error {
	if s.Config.Retention != jetstream.LimitsPolicy {
		return nil
	}
	subscribed, others, err := streams.Readers(ctx, o.JS, s.Config.Name)
	if err != nil { // the relay may lack the permission, which it does not need for publishing
		o.Log.LogAttrs(ctx, slog.LevelDebug, "could not look for subscribers, will retry", slog.Any("error", err))
		return nil
	}
	hasQueue := slices.ContainsFunc(o.Streams, func(s *declared.Stream) bool { return s.Config.Retention == jetstream.WorkQueuePolicy })
	slices.Sort(others)
	seen := fmt.Sprint(subscribed, others)
	if s.Readers.Load() == seen { // nothing has changed, and an idle relay must not query Postgres
		return nil
	}
	if err := database.Exec(ctx, db, "record the subscribers of stream "+s.Config.Name, noteEventsSQL, s.Config.Name, subscribed || hasQueue, others); err != nil {
		return err
	}
	s.Readers.Store(seen)
	return nil
}
