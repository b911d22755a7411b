package control

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/inspect"
)

// ReplayFrom says from where messages are published again. Exactly one field is set.
type ReplayFrom struct {
	Since  time.Time // batches recorded from then on
	FromID int64     // the batch that holds this outbox id, and later ones
	// Deprecated: use Since. Batch is a batch of the only stream, from where it goes on.
	Batch int64
}

// ErrReplayFrom reports a ReplayFrom that is not exactly one place.
var ErrReplayFrom = errors.New("outbox: replay: specify either a time or an id, but not both")

// Replay says which messages are published again.
type Replay struct {
	After inspect.Place `json:"after"` // the batch of each stream that the relay goes back to; 0 is the beginning
	// Deprecated: use After. AfterBatch is the place of the only stream, and 0 if there are several. It counts where
	// After is nil.
	AfterBatch int64 `json:"after_batch"`
	Messages   int64 `json:"messages"` // rows of the outbox that are published again
}

// replaySQL finds the last batch before the given place, and counts what that one does not cover and the newest does.
// The row that notes new subjects of the stream counts, too: other streams' batches have what was before.
const replaySQL = `
WITH RECURSIVE back (seq) AS (
	SELECT coalesce(max(seq), 0)
	FROM jetbox.relay_batch
	WHERE stream = @stream AND seq < coalesce((
		SELECT min(seq) FROM jetbox.relay_batch
		WHERE stream = @stream AND (n > 0 AND (published_at >= @since OR last_id >= @id OR seq >= @batch)
			OR reason = '` + DeclaredAnew + `' AND (published_at >= @since OR pg_visible_in_snapshot((SELECT o.xid FROM jetbox.outbox o
				WHERE o.id BETWEEN @id AND @id + 20000 ORDER BY o.id LIMIT 1), coalesce(prev_snap, snap))))), 9223372036854775807)` + FurtherBackSQL + `
), t AS (
	SELECT target.seq, coalesce(b.prev_snap, b.snap) AS snap
	FROM (SELECT min(seq) AS seq FROM back) target LEFT JOIN jetbox.relay_batch b ON b.stream = @stream AND b.seq = target.seq
)
SELECT (SELECT seq FROM t), count(*)
FROM jetbox.outbox o, jetbox.relay_position p
WHERE p.stream = @stream AND o.subject ~ p.takes
	AND (o.xid >= coalesce((SELECT pg_snapshot_xmax(snap) FROM t), '0'::xid8)
		OR o.xid = ANY (ARRAY (SELECT pg_snapshot_xip(snap) FROM t)))
	AND pg_visible_in_snapshot(o.xid, p.snap)`

// PlanReplay returns what StartReplay takes.
func PlanReplay(ctx context.Context, db database.DB, from ReplayFrom) (r Replay, err error) {
	args := pgx.StrictNamedArgs{"since": database.Nullable(from.Since), "id": database.Nullable(from.FromID), "batch": database.Nullable(from.Batch)}
	given := 0
	for _, set := range []bool{!from.Since.IsZero(), from.FromID != 0, from.Batch != 0} {
		if set {
			given++
		}
	}
	if given != 1 {
		return r, ErrReplayFrom
	}
	if r, err = (Replay{AfterBatch: from.Batch}).withAfter(ctx, db); err != nil {
		return r, err
	}
	r.AfterBatch = 0 // if there are several streams
	for stream := range r.After {
		args["stream"] = stream
		var target, n int64
		if err := db.QueryRow(ctx, replaySQL, args).Scan(&target, &n); err != nil {
			return r, fmt.Errorf("outbox: replay: find the starting batch and count the messages: %w", err)
		}
		r.After[stream], r.Messages = target, r.Messages+n
		if len(r.After) == 1 {
			r.AfterBatch = target
		}
	}
	return r, nil
}

// withAfter returns r with the place that AfterBatch means.
func (r Replay) withAfter(ctx context.Context, db database.DB) (Replay, error) {
	if r.After != nil {
		return r, nil
	}
	after, err := inspect.LastBatches(ctx, db)
	if err != nil {
		return r, err
	}
	if r.AfterBatch != 0 && len(after) > 1 {
		return r, errors.New("outbox: replay: a batch number is ambiguous when there are several streams: specify a time or an id")
	}
	for stream := range after {
		after[stream] = r.AfterBatch
	}
	r.After = after
	return r, nil
}

// ErrReplayRaced reports that the relay has recorded a batch at the same moment. The transaction is to be repeated.
var ErrReplayRaced = errors.New("outbox: replay: the relay recorded a batch concurrently: retry the transaction")

// StartReplay sends the relay back to where r begins once tx has committed, which it notices at its next batch or
// within seconds. All that the outbox still holds from there on is published again, under IDs that pass the broker's
// duplicate window. Inboxes ignore what they know; other consumers see it again.
func StartReplay(ctx context.Context, tx pgx.Tx, r Replay) error {
	r, err := r.withAfter(ctx, tx)
	if err != nil {
		return err
	}
	for stream, after := range r.After {
		err := Rewind(ctx, tx, stream, after, "an operator asked for a replay")
		if database.Code(err) == "23505" {
			return ErrReplayRaced
		}
		if err != nil {
			return fmt.Errorf("outbox: replay: %w", err)
		}
	}
	return database.Exec(ctx, tx, "outbox: replay: wake the relay", `SELECT pg_notify('jetbox_outbox', '')`)
}
