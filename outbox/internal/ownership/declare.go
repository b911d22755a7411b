package ownership

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/tables/control"
	"github.com/jetboxhq/jetbox/outbox/internal/declared"
	"github.com/jetboxhq/jetbox/outbox/internal/ledger"
)

// streamsSQL reports whether the declared streams are unchanged. It also reads what must survive a new declaration: the streams that
// are known not to be work queues, and the time up to which the outbox has been truncated. Subjects can move between streams, so the
// latest such time applies to all of them.
const streamsSQL = `SELECT coalesce(array_agg(name || ' ' || takes ORDER BY name), '{}') = (
	SELECT array_agg(name || ' ' || takes ORDER BY name) FROM unnest($1::text[], $2::text[]) AS d (name, takes)),
	array_agg(name) FILTER (WHERE NOT queue), coalesce(max(truncated_until), 'epoch')
FROM jetbox.relay_stream`

// declareSQL finds the streams whose subjects have changed, and rewinds each of them to the oldest position that any
// stream has. Otherwise a stream could miss messages, because it may be ahead of the stream that previously had its new
// subjects. The oldest position is well defined, because snapshots from one primary are totally ordered. A stream that
// has published nothing counts as being at the beginning. The contents of a newly declared stream are recorded as
// unknown.
//
// A stream whose subjects change may receive unfinished messages from any other work queue that is changed or removed at
// the same time. If there is such a queue, the stream's new ledger row announces a move by setting moved_xid. $4 and $5
// are the queue names and snapshots that changedQueues returns.
const (
	declareSQL = `
WITH forgotten AS (DELETE FROM jetbox.relay_stream)
INSERT INTO jetbox.relay_batch (stream, seq, epoch, generation, rewound_to, reason, snap, n, stream_created, stream_seq, moved_xid)
SELECT d.name, coalesce(p.seq, 0) + 1, $2, coalesce(p.generation, 0), coalesce(back.seq, 0), '` + control.DeclaredAnew + `', oldest.snap, 0,
	CASE WHEN s.name IS NOT NULL THEN p.stream_created END, CASE WHEN s.name IS NOT NULL THEN p.stream_seq END,
	(SELECT pg_snapshot_xmin(q.snap) FROM unnest($4::text[], $5::text[]::pg_snapshot[]) AS q (name, snap) WHERE q.name <> d.name ORDER BY 1 LIMIT 1)
FROM unnest($1::text[], $3::text[]) AS d (name, takes)
LEFT JOIN jetbox.relay_stream s USING (name)
LEFT JOIN LATERAL (SELECT * FROM jetbox.relay_batch b WHERE b.stream = d.name ORDER BY b.seq DESC LIMIT 1) p ON true
CROSS JOIN (
	SELECT p.snap FROM (SELECT coalesce(prev_snap, snap, '1:1:') AS snap FROM jetbox.relay_position) p
	ORDER BY pg_snapshot_xmax(p.snap), (SELECT count(*) FROM pg_snapshot_xip(p.snap)) DESC LIMIT 1) oldest
LEFT JOIN LATERAL (SELECT b.seq FROM jetbox.relay_batch b
	WHERE b.stream = d.name AND pg_snapshot_xmax(coalesce(b.prev_snap, b.snap)) <= pg_snapshot_xmin(oldest.snap)
	ORDER BY b.seq DESC LIMIT 1) back ON true
WHERE s.takes IS DISTINCT FROM d.takes`
	// keepFormerSQL records the subjects of streams that are no longer declared. If such a stream is deleted, the relay compares all of its
	// messages with the inboxes. If the stream is declared again, its consumers skip the batches that have been compared in this way,
	// because their messages have been republished already.
	keepFormerSQL = `
WITH again AS (DELETE FROM jetbox.former_stream WHERE name = ANY ($1::text[]) RETURNING name, queue, confirmed), skipped AS (
	UPDATE jetbox.consumer c SET confirmed = a.confirmed FROM again a WHERE c.stream = a.name AND a.queue AND c.confirmed < a.confirmed)
INSERT INTO jetbox.former_stream (name, takes, queue, confirmed)
SELECT s.name, s.takes, s.queue, (SELECT coalesce(min(coalesce(c.confirmed, 0)), 0) FROM jetbox.consumer c WHERE c.stream = s.name)
FROM jetbox.relay_stream s WHERE s.name <> ALL ($1::text[])
ON CONFLICT (name) DO UPDATE SET takes = excluded.takes, queue = excluded.queue, confirmed = excluded.confirmed`
	// keepPositionsSQL saves the current position of every stream. After a stream has been removed, the relay may read that
	// stream's outbox rows again, and the saved position shows that they were already published.
	keepPositionsSQL = `
INSERT INTO jetbox.past_position (stream, takes, snap, prev_snap, pos_id)
SELECT stream, takes, snap, prev_snap, pos_id FROM jetbox.relay_position WHERE snap IS NOT NULL`
	// expectSQL applies to new or changed streams that are not work queues. It registers the consumers that are expected on
	// such a stream, before they exist in NATS. When the relay later compares the published messages with the inboxes, it
	// resends the messages that such a consumer missed because it was created too late. This statement must run before
	// nameStreamsSQL, and before declareSQL writes the position.
	expectSQL = `
INSERT INTO jetbox.consumer (stream, name, confirmed, queue)
SELECT d.name, c.name, (SELECT coalesce(max(b.seq), 0) FROM jetbox.relay_batch b WHERE b.stream = d.name), false
FROM unnest($1::text[], $2::text[]) AS d (name, takes)
CROSS JOIN (SELECT DISTINCT name FROM jetbox.consumer c WHERE seen_at > now() - interval '1 day'
	-- c.queue is still NULL if the consumer registered while NoteKind was running.
	AND coalesce(c.queue, (SELECT s.queue FROM jetbox.relay_stream s WHERE s.name = c.stream)) IS FALSE) c
WHERE NOT EXISTS (SELECT FROM jetbox.relay_stream s WHERE s.name = d.name AND s.takes = d.takes)
ON CONFLICT DO NOTHING`
	// takeOverSQL records that messages in flight at one consumer may now be delivered to another.
	takeOverSQL = `UPDATE jetbox.consumer SET took_over_at = now()`
	// nameStreamsSQL records the declared streams, and marks the work queues among them immediately. Workers may be
	// running before NoteKind is called, and without that mark they would repeat messages that another consumer has
	// finished.
	nameStreamsSQL = `
INSERT INTO jetbox.relay_stream (name, takes, queue, truncated_until)
SELECT name, takes, nullif(name <> ALL (coalesce($3::text[], '{}')), false), $4 FROM unnest($1::text[], $2::text[]) AS d (name, takes)`
)

// Declare records which subjects belong to which stream. epoch is the epoch of the relay's lease.
func Declare(ctx context.Context, tx pgx.Tx, list []*declared.Stream, epoch int64) error {
	var names, takes, logs, logTakes []string
	for _, s := range list {
		names, takes = append(names, s.Config.Name), append(takes, s.Takes)
		if s.Config.Retention != jetstream.WorkQueuePolicy {
			logs, logTakes = append(logs, s.Config.Name), append(logTakes, s.Takes)
		}
	}
	var same bool
	var knownLogs []string
	var truncatedUntil time.Time
	if err := tx.QueryRow(ctx, streamsSQL, names, takes).Scan(&same, &knownLogs, &truncatedUntil); err != nil {
		return fmt.Errorf("read the declared streams: %w", err)
	}
	if same {
		return nil
	}
	queues, finished, err := changedQueues(ctx, tx, names, takes)
	if err != nil {
		return err
	}
	return cmp.Or(
		database.Exec(ctx, tx, "record the removed streams", keepFormerSQL, names),
		database.Exec(ctx, tx, "save the streams' positions", keepPositionsSQL),
		database.Exec(ctx, tx, "register the expected consumers", expectSQL, logs, logTakes),
		database.Exec(ctx, tx, "set the positions of the changed streams", declareSQL, names, epoch, takes, queues, finished),
		database.Exec(ctx, tx, "record the declared streams", nameStreamsSQL, names, takes, append(knownLogs, logs...), truncatedUntil),
		database.Exec(ctx, tx, "record that the consumers' subjects have changed", takeOverSQL),
	)
}

// changedQueuesSQL lists the work queues that are being removed or whose subjects are changing. For each, it returns the
// last batch whose messages have all left the stream and have been compared with the inboxes. If a move has been announced but not
// completed, the query returns a batch that precedes the move.
const changedQueuesSQL = `
SELECT s.name, least(coalesce(s.settled, 0), (SELECT min(coalesce(c.confirmed, 0)) FROM jetbox.consumer c WHERE c.stream = s.name), (
	SELECT min(m.seq) - 1 FROM jetbox.relay_batch m WHERE m.stream = s.name AND m.moved_xid IS NOT NULL AND NOT EXISTS (
		SELECT FROM jetbox.relay_batch done WHERE done.stream = s.name AND done.seq >= m.seq AND done.moved_xid IS NOT NULL AND done.rewound_to IS NULL))) AS batch
FROM jetbox.relay_stream s
WHERE s.queue AND (s.name, s.takes) NOT IN (SELECT * FROM unnest($1::text[], $2::text[]))`

// changedQueues returns the work queues whose subjects may be moving to another stream. For each queue, it also returns
// a Postgres snapshot in which only finished messages of that queue are visible.
func changedQueues(ctx context.Context, tx pgx.Tx, names, takes []string) (queues, finished []string, err error) {
	type queue struct {
		Name  string
		Batch int64
	}
	list, err := database.Collect[queue](ctx, tx, "list the changed work queues", changedQueuesSQL, names, takes)
	if err != nil {
		return nil, nil, err
	}
	for _, q := range list {
		snap, err := ledger.Snapshot(ctx, tx, q.Name, q.Batch)
		if err != nil {
			return nil, nil, err
		}
		queues, finished = append(queues, q.Name), append(finished, snap)
	}
	return queues, finished, nil
}

// noteKindSQL records whether a stream is a work queue. jetbox.start_facts needs to know, because on a work queue a message that one
// consumer has finished is finished for all consumers.
const noteKindSQL = `
WITH noted AS (UPDATE jetbox.relay_stream SET queue = $2, accepts = $3 WHERE name = $1 AND (queue, accepts) IS DISTINCT FROM ($2, $3)),
	past AS (UPDATE jetbox.former_stream SET queue = $2 WHERE name = $1 AND queue IS DISTINCT FROM $2)
UPDATE jetbox.consumer SET queue = $2 WHERE stream = $1 AND queue IS DISTINCT FROM $2`

// NoteKind records whether a stream is a work queue, and which subjects it accepts.
func NoteKind(ctx context.Context, db database.DB, cfg jetstream.StreamConfig) error {
	return database.Exec(ctx, db, "record the retention policy of stream "+cfg.Name, noteKindSQL,
		cfg.Name, cfg.Retention == jetstream.WorkQueuePolicy, streams.Carried(cfg))
}
