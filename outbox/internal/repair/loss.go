// Package repair finds what streams and databases have lost, and has it published again. It does not publish by itself.
package repair

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/ledger"
	"github.com/jetboxhq/jetbox/outbox/internal/metrics"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

// Losses finds out what streams have lost.
type Losses struct {
	JS        jetstream.JetStream
	OwnBroker bool // as in the relay's configuration
	Log       *slog.Logger
	Metrics   *metrics.Relay
}

// Check notices what the broker has lost: a power cut, a restored backup or a deleted stream can take back what was
// acknowledged. A stream that is younger or shorter than the ledger says has lost messages. Then the relay goes back to
// the last batch of which nothing is missing, and Check returns [ledger.ErrRewound]. It returns that too when an operator
// has sent the relay back since generation.
func (l Losses) Check(ctx context.Context, db database.DB, name string, generation int64) error {
	// The order matters: the stream must not be older news than the ledger.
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
	has := records.State{Created: streams.Incarnation(info), LastSeq: info.State.LastSeq}
	recreated := !streams.IsOf(info, newest.Created)
	if !recreated && has.LastSeq >= uint64(newest.Last) {
		return noteSettled(ctx, db, info)
	}
	reason := "the stream had lost messages"
	target, err := intact(ctx, db, info, has)
	if recreated && l.OwnBroker && info.Config.Retention == jetstream.WorkQueuePolicy {
		reason = movedHere
		target, err = l.takeOver(ctx, db, name)
	} else {
		l.Log.LogAttrs(ctx, slog.LevelError, "stream has lost acknowledged messages, publishing them again",
			slog.String("stream", name), slog.Int64("recorded_seq", newest.Last), slog.Uint64("has_seq", has.LastSeq), slog.Bool("recreated", recreated))
		l.Metrics.Rewinds.Inc()
	}
	if err == nil && recreated && info.Config.Retention == jetstream.WorkQueuePolicy {
		// Messages that have outlived the stream's max_age expire now, so that the rewind does not revive them.
		err = errors.Join(EndDropped(ctx, db, l.JS, name), resendMoved(ctx, db, name))
	}
	if err != nil {
		return err
	}
	return errors.Join(ledger.GoBack(ctx, db, name, target, reason, has), ledger.ErrRewound)
}

// movedHere is the reason in a row of the ledger that was written because another relay's broker had the stream before. jetbox
// status lists no such row among the repairs.
const movedHere = "another process has taken the lead"

// intactSQL finds the newest batch of which the stream has lost nothing: the stream still holds it, or all of it had left
// the stream. One that was made anew with the settings of the old one has the old ID too: it holds nothing from before.
const intactSQL = `
SELECT greatest((SELECT max(seq) FROM jetbox.relay_batch WHERE stream = $1 AND stream_created = $2 AND stream_seq <= $3 AND published_at > $4),
	(SELECT settled FROM jetbox.relay_stream WHERE name = $1), 0)`

func intact(ctx context.Context, db database.DB, info *jetstream.StreamInfo, has records.State) (seq int64, err error) {
	var since time.Time
	if !has.Created.Equal(info.Created) {
		since = info.Created.Add(10 * time.Second) // clocks may differ
	}
	err = db.QueryRow(ctx, intactSQL, info.Config.Name, has.Created.UnixNano(), int64(has.LastSeq), since).Scan(&seq)
	if err != nil {
		return 0, fmt.Errorf("find what stream %s still holds: %w", info.Config.Name, err)
	}
	return seq, nil
}

const settledSQL = `SELECT coalesce((SELECT settled FROM jetbox.relay_stream WHERE name = $1), 0)`

// takeOver is for a work queue that has been in the broker of another process. It returns up to where all messages have
// left that one. What this broker still has from an earlier time is in the outbox too.
func (l Losses) takeOver(ctx context.Context, db database.DB, name string) (seq int64, err error) {
	stream, err := l.JS.Stream(ctx, name)
	if err == nil {
		err = stream.Purge(ctx)
	}
	if err != nil {
		return 0, fmt.Errorf("empty stream %s: %w", name, err)
	}
	if err := db.QueryRow(ctx, settledSQL, name).Scan(&seq); err != nil {
		return 0, fmt.Errorf("find what was left in stream %s: %w", name, err)
	}
	l.Log.LogAttrs(ctx, slog.LevelInfo, "the stream is in this process now: publishing what has not ended", slog.String("stream", name))
	return seq, nil
}

const noteSettledSQL = `
UPDATE jetbox.relay_stream s SET settled = b.seq
FROM (SELECT seq FROM jetbox.relay_batch WHERE stream = $1 AND stream_created = $2 AND stream_seq < $3
	AND seq > coalesce((SELECT settled FROM jetbox.relay_stream WHERE name = $1), 0) ORDER BY seq DESC LIMIT 1) b
WHERE s.name = $1`

// noteSettled notes up to which batch all messages have left a work queue. Its messages leave it when they are
// acknowledged, in any order: the first one that it still has tells.
func noteSettled(ctx context.Context, db database.DB, info *jetstream.StreamInfo) error {
	if info.Config.Retention != jetstream.WorkQueuePolicy {
		return nil
	}
	return database.Exec(ctx, db, "note what has left the stream", noteSettledSQL, info.Config.Name, streams.Incarnation(info).UnixNano(), int64(info.State.FirstSeq))
}
