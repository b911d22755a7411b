package repair

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// replaySinceSQL returns a row if the newest row of a stream's ledger is a rewind. All messages that were first published after the
// returned time are about to be published again.
const replaySinceSQL = `
SELECT greatest(target.published_at, s.truncated_until)
FROM jetbox.relay_batch b JOIN jetbox.relay_stream s ON s.name = b.stream
LEFT JOIN jetbox.relay_batch target ON target.stream = b.stream AND target.seq = b.rewound_to
WHERE b.stream = $1 AND b.seq = $2 AND b.rewound_to IS NOT NULL`

// AnnounceReplay tells the subscribers of a stream how far the relay has rewound, if row seq of its ledger is a rewind.
func AnnounceReplay(ctx context.Context, db database.DB, js jetstream.JetStream, stream string, seq, generation int64) error {
	var since time.Time
	err := db.QueryRow(ctx, replaySinceSQL, stream, seq).Scan(&since)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("determine the start time of the replay: %w", err)
	}
	return streams.NoteReplay(ctx, js, stream, generation, since)
}
