package broker

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// When a stream is renamed, the relay copies its messages to the new stream, including those that workers have prefetched. The
// workers of the old stream therefore disconnect, which hands over their running calls to the workers of the new stream. They
// treat the empty old stream as missing until a rollback restores it, so that the same handover takes place in that direction too.

// renamedStream returns the info of the worker's stream if the relay has assigned all of its subjects to other streams. Otherwise
// it returns nil. It also returns nil after an error, because the worker may lack the permission to read the stream's info.
func (c Config) renamedStream(ctx context.Context, js jetstream.JetStream) *jetstream.StreamInfo {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	removed, err := database.Value[bool](ctx, c.DB, "check whether the stream was removed", `SELECT $1 IN (SELECT stream FROM jetbox.former_consumers())`, c.Stream)
	if err != nil || !removed {
		return nil
	}
	s, err := js.Stream(ctx, c.Stream)
	if err != nil || !streams.HasNoSubjects(s.CachedInfo().Config) {
		return nil
	}
	return s.CachedInfo()
}
