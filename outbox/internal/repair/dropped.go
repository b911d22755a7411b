package repair

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// maxDropRounds limits the work of one call of EndDropped. The next call continues where this one stopped.
const maxDropRounds = 20

const endDroppedSQL = `SELECT jetbox.end_dropped($1, $2, $3, $4)`

// EndDropped finds the messages that a stream dropped because of max_age before a worker processed them, and marks them
// as expired. This unblocks anything that was waiting for these messages to end.
func EndDropped(ctx context.Context, db database.DB, js jetstream.JetStream, stream string) error {
	info, err := streams.Info(ctx, js, stream)
	if err != nil {
		return err
	}
	var maxAge *time.Duration
	if info.Config.MaxAge > 0 {
		maxAge = &info.Config.MaxAge
	}
	created := []int64{streams.Incarnation(info).UnixNano(), info.Created.UnixNano()}
	for more, rounds := true, 0; more && rounds < maxDropRounds; rounds++ {
		if err := db.QueryRow(ctx, endDroppedSQL, stream, maxAge, int64(info.State.FirstSeq), created).Scan(&more); err != nil {
			return fmt.Errorf("record the expired messages of stream %s: %w", stream, err)
		}
	}
	return nil
}
