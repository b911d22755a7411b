// Package repair detects messages that a stream or the database has lost, and arranges for them to be republished. It
// does not publish anything itself.
package repair

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/tables/control"
	"github.com/jetboxhq/jetbox/outbox/internal/ledger"
	"github.com/jetboxhq/jetbox/outbox/internal/metrics"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

// Losses detects messages that streams have lost.
type Losses struct {
	JS        jetstream.JetStream
	OwnBroker bool // the value of RelayConfig.OwnBroker
	Log       *slog.Logger
	Metrics   *metrics.Relay
}

// Check detects that NATS has lost acknowledged messages, as after a power failure, a restored backup or the deletion
// of a stream. That is the case if the stream is newer or shorter than the ledger says. Check then rewinds the relay to
// the last intact batch and returns [ledger.ErrRewound]. It also returns that error if an operator has rewound the
// relay since the given generation.
func (l Losses) Check(ctx context.Context, db database.DB, name string, generation int64) error {
	// Read the ledger before the stream, so that the stream's state is at least as recent.
	newest := ledger.Ledger{Conn: db, Stream: name}
	_, err := newest.Load(ctx)
	switch {
	case err != nil:
		return err
	case newest.Seq == 0:
		return nil
	case newest.Generation > generation:
		return ledger.ErrRewound
	case newest.Created == 0:
		return nil // nothing was published yet
	}
	info, err := streams.Info(ctx, l.JS, name)
	if err != nil {
		return err
	}
	if newest.Matches(info) {
		return l.settle(ctx, db, info)
	}
	has := records.State{Created: streams.Incarnation(info), LastSeq: info.State.LastSeq}
	recreated := !streams.IsOf(info, newest.Created)
	reason := "the stream had lost messages"
	var target int64
	embedded := l.OwnBroker && info.Config.Retention == jetstream.WorkQueuePolicy
	if embedded { // no batch is known to be intact, because its reserved jobs may have been published long after it
		target, err = l.takeOver(ctx, db, name)
	} else {
		target, err = intact(ctx, db, info, has)
	}
	if embedded && recreated {
		reason = control.MovedHere
	} else {
		l.Log.LogAttrs(ctx, slog.LevelError, "stream has lost acknowledged messages, so they are being republished",
			slog.String("stream", name), slog.Int64("recorded_seq", newest.Last), slog.Uint64("has_seq", has.LastSeq), slog.Bool("recreated", recreated))
		l.Metrics.Rewinds.Inc()
	}
	if err == nil && (recreated || embedded) && info.Config.Retention == jetstream.WorkQueuePolicy {
		// Mark the messages that are older than the stream's max_age as expired before rewinding, so that the rewind does not
		// republish them.
		err = errors.Join(EndDropped(ctx, db, l.JS, name), resendMoved(ctx, db, name))
	}
	if err != nil {
		return err
	}
	return errors.Join(ledger.GoBack(ctx, db, name, target, reason, has), ledger.ErrRewound)
}

// intactSQL finds the newest batch that has lost no messages: either the stream still holds it, or all of its messages
// had been acknowledged. A stream that was recreated from the old stream's configuration inherits the old stream's ID,
// so batches from before its creation time do not count as intact.
const intactSQL = `
SELECT greatest((SELECT max(seq) FROM jetbox.relay_batch WHERE stream = $1 AND stream_created = $2 AND stream_seq <= $3 AND published_at > $4),
	(SELECT settled FROM jetbox.relay_stream WHERE name = $1), 0)`

func intact(ctx context.Context, db database.DB, info *jetstream.StreamInfo, has records.State) (seq int64, err error) {
	var since time.Time
	if !has.Created.Equal(info.Created) {
		since = info.Created.Add(10 * time.Second) // allow for a difference between the clocks of NATS and Postgres
	}
	err = db.QueryRow(ctx, intactSQL, info.Config.Name, has.Created.UnixNano(), int64(has.LastSeq), since).Scan(&seq)
	if err != nil {
		return 0, fmt.Errorf("find the last intact batch of stream %s: %w", info.Config.Name, err)
	}
	return seq, nil
}

const settledSQL = `SELECT coalesce((SELECT settled FROM jetbox.relay_stream WHERE name = $1), 0)`

// takeOver purges this process's copy of a work queue that has lost messages, or was last hosted on another process's NATS
// server. It returns the last batch whose messages had all been acknowledged. Purging is safe, because any messages
// that remain are also in the outbox.
func (l Losses) takeOver(ctx context.Context, db database.DB, name string) (seq int64, err error) {
	stream, err := l.JS.Stream(ctx, name)
	if err == nil {
		err = stream.Purge(ctx)
	}
	if err != nil {
		return 0, fmt.Errorf("purge stream %s: %w", name, err)
	}
	if err := db.QueryRow(ctx, settledSQL, name).Scan(&seq); err != nil {
		return 0, fmt.Errorf("find the last acknowledged batch of stream %s: %w", name, err)
	}
	l.Log.LogAttrs(ctx, slog.LevelDebug, "the stream has been emptied, and its unfinished jobs are being republished", slog.String("stream", name))
	return seq, nil
}
