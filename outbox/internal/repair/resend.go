package repair

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// resendSQL enqueues the current rows of a batch again if the consumer has not finished their messages. On a work queue, any consumer
// may have finished a message. Nearly all messages are done, which a single index lookup shows, so jetbox.ends is called only for the
// rest. Messages that are older than the inbox's retention are enqueued too, and a worker turns them into dead letters.
//
// If messages were moved to the stream after the batch, the batch's own messages may be among them, because a subject can move to
// another stream and back. Such messages are skipped here, and are checked when that move is compared.
const (
	resendSQL = `
WITH before AS (
	SELECT coalesce(prev_snap, snap) AS snap FROM jetbox.relay_batch WHERE stream = @stream AND seq = @before
), open AS MATERIALIZED (
	SELECT o.*
	FROM jetbox.outbox o, jetbox.relay_batch b
	WHERE b.stream = @stream AND b.seq = @seq
		AND o.id BETWEEN @first AND @last AND coalesce(o.xid < nullif(@moved_later, '')::xid8, true)
		AND NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = o.message_id AND i.day = jetbox.inbox_day(o.message_id) AND (i.consumer = @consumer OR @any) OFFSET 0)
		AND %s
), ended AS MATERIALIZED (
	SELECT e.id FROM jetbox.ends(ARRAY (SELECT message_id FROM open), CASE WHEN NOT @any THEN ARRAY[@consumer, '$relay'] END) e WHERE e.ended_as <> 'forgotten'
), lost AS MATERIALIZED (
	SELECT * FROM open o WHERE subject ~ @has AND subject ~ @takes AND message_id NOT IN (SELECT id FROM ended) AND ` + currentSQL + `
)` + enqueueLostSQL
	// ofPollSQL uses the xid index to find the rows of one poll: those whose transactions have ended since the previous
	// batch.
	ofPollSQL = `jetbox.covers(b.snap, b.prev_snap, b.pos_id, o.id, o.xid)
		AND (o.xid >= coalesce((SELECT pg_snapshot_xmax(snap) FROM before), '0') AND o.xid < pg_snapshot_xmax(b.snap)
			OR o.xid = ANY (ARRAY (SELECT pg_snapshot_xip(snap) FROM before)))`
	// ofWindowSQL finds the rows of one batch in a window. A window may have millions of rows, of which each batch
	// covers an id range. The visibility test uses functions to keep the planner from using the xid index, which would
	// scan the whole window for each batch.
	ofWindowSQL = `pg_visible_in_snapshot(o.xid, b.snap) AND NOT pg_visible_in_snapshot(o.xid, b.prev_snap)`
	// ofMoveSQL finds the outbox rows of the messages that the stream took over from other work queues, including messages
	// that those queues had lost before the move. It skips messages that have been enqueued again since the move.
	ofMoveSQL = `o.xid >= b.moved_xid AND o.xid < pg_snapshot_xmax(b.snap) AND jetbox.covers(b.snap, b.prev_snap, b.pos_id, o.id, o.xid)
		AND o.subject ~ @has AND o.subject ~ @takes
		AND o.message_id NOT IN (SELECT r.message_id FROM jetbox.outbox r, jetbox.relay_batch m
			WHERE m.stream = @stream AND m.seq = @seq AND r.resend AND r.xid >= pg_snapshot_xmin(coalesce(m.prev_snap, m.snap))
				AND NOT jetbox.covers(m.snap, m.prev_snap, m.pos_id, r.id, r.xid))`
)

// maxJoinedIDs limits the range of outbox ids in a joined entry.
const maxJoinedIDs = 1000

// joinPolls merges the entries of consecutive small polls, as the ledger does for polls in quick succession. At low rates, each
// message would otherwise need a query of its own.
func joinPolls(entries []entry, s settled) (joined []entry) {
	isPoll := func(e entry) bool { return e.First > 0 && !e.InWindow && !e.AfterGap && !s.hasExpired(e) }
	for _, e := range entries {
		if n := len(joined) - 1; n >= 0 {
			if last := joined[n]; isPoll(last) && isPoll(e) && e.Seq == last.Seq+1 && e.First > last.Last && e.Last-last.First < maxJoinedIDs {
				e.First, e.joined, joined = last.First, last.joined+1, joined[:n]
			}
		}
		joined = append(joined, e)
	}
	return joined
}

// hasExpired reports whether the stream may have dropped the messages of e because of max_age. Such messages are not lost.
func (s settled) hasExpired(e entry) bool {
	return s.stream.Config.MaxAge > 0 && e.Age > s.stream.Config.MaxAge-time.Second
}

// resend enqueues the lost messages of e again. They are then published like any other row.
func resend(ctx context.Context, tx pgx.Tx, of confirmed, e entry, s settled) (n int, err error) {
	queue := s.stream.Config.Retention == jetstream.WorkQueuePolicy
	rows := ofPollSQL
	if !queue { // moves are compared only on work queues
		e.MovedLater = ""
	}
	switch {
	case e.AfterGap && queue: // the ledger rows before this entry were pruned, so search all ids to include the stragglers of those batches
		e.First, e.Last = 1, math.MaxInt64
	case e.Moved && queue:
		e.First, e.Last, rows = 1, math.MaxInt64, ofMoveSQL
	case e.InWindow:
		rows = ofWindowSQL
	}
	if e.First == 0 || s.hasExpired(e) {
		return 0, nil
	}
	takes := s.filters
	if len(takes) == 0 {
		takes = []string{">"}
	}
	has := wildcard.Pattern(streams.Carried(s.stream.Config))
	if s.had != nil {
		has = *s.had
	}
	tag, err := tx.Exec(ctx, fmt.Sprintf(resendSQL, rows), pgx.StrictNamedArgs{
		"stream": of.Stream, "seq": e.Seq, "before": e.Seq - e.joined - 1, "first": e.First, "last": e.Last, "consumer": of.Name,
		"moved_later": e.MovedLater, "any": queue, "has": has, "takes": cmp.Or(s.takes, wildcard.Pattern(takes)),
	})
	if err != nil {
		return 0, fmt.Errorf("find missing messages: %w", err)
	}
	return int(tag.RowsAffected()), nil
}
