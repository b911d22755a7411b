// Package control contains the SQL statements that control the relay from outside: they pause it, rewind it, or enqueue messages
// for republishing. The relay also uses this package to rewind itself, for example after a stream has lost messages.
package control

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// These values of the ledger's column "reason" identify a kind of row. Relays of earlier releases also write and compare them, so they
// must not change.
const (
	// DeclaredAnew records a change to the streams' subjects.
	DeclaredAnew = "the declared streams have changed"
	// MovedHere records that the stream was previously on another relay's embedded server.
	MovedHere = "another process has taken the lead"
	// Replayed records the start of a replay that an operator requested.
	Replayed = "an operator asked for a replay"
)

// Newest is a rewind target that keeps the current position and only starts a new generation.
const Newest = -1

// FurtherBackSQL completes a recursive query named back (seq), which follows earlier rewinds. Suppose that row 11
// rewound the relay to row 5, so that the messages of rows 6 to 10 are republished after row 11. A later rewind to row
// 8 must then also start at row 5.
const FurtherBackSQL = `
	UNION
	SELECT r.rewound_to FROM back JOIN jetbox.relay_batch r ON r.stream = @stream AND r.seq > back.seq AND r.rewound_to < back.seq`

// rewindSQL appends a ledger row that has the position of an older row and a higher generation. The generation is at least the
// current Unix time, so it exceeds any generation that was lost in a restore.
//
// If the stream has lost messages, and subjects were moved to it from another stream after the target row, the relay restarts at
// the beginning of the outbox, because the moved messages can be older than any of this stream's batches.
const rewindSQL = `
WITH RECURSIVE newest AS (
	SELECT coalesce(max(seq), 0) AS seq FROM jetbox.relay_batch WHERE stream = @stream
), back (seq) AS (
	SELECT CASE @target::bigint WHEN -1 THEN seq ELSE @target END FROM newest` + FurtherBackSQL + `
), furthest AS (
	SELECT CASE WHEN @lost AND EXISTS (SELECT FROM jetbox.relay_batch m WHERE m.stream = @stream AND m.seq > b.seq AND m.moved_xid IS NOT NULL)
		THEN 0 ELSE b.seq END AS seq
	FROM (SELECT min(seq) AS seq FROM back) b
)
INSERT INTO jetbox.relay_batch (stream, seq, epoch, generation, rewound_to, reason, snap, prev_snap, pos_id, n, stream_created, stream_seq, lost_until)
SELECT @stream, newest.seq + 1, lease.epoch,
	greatest(coalesce(last.generation, 0) + 1, extract(epoch FROM clock_timestamp())::bigint), furthest.seq, @reason,
	coalesce(target.snap, '1:1:'), target.prev_snap, target.pos_id, 0,
	coalesce(@created, last.stream_created), coalesce(@stream_seq, last.stream_seq),
	CASE WHEN @lost THEN (SELECT s.snap FROM (VALUES (last.snap), (before.lost_until)) s (snap) WHERE s.snap IS NOT NULL ORDER BY pg_snapshot_xmax(s.snap) DESC LIMIT 1) END
FROM newest CROSS JOIN furthest CROSS JOIN jetbox.relay_lease lease
LEFT JOIN jetbox.relay_batch last ON last.stream = @stream AND last.seq = newest.seq
LEFT JOIN jetbox.relay_batch target ON target.stream = @stream AND target.seq = furthest.seq
LEFT JOIN LATERAL (SELECT b.lost_until FROM jetbox.relay_batch b WHERE b.stream = @stream AND b.rewound_to IS NOT NULL ORDER BY b.seq DESC LIMIT 1) before ON true`

// Rewind resets the relay to row target of a stream's ledger, or to the beginning if target is 0. The relay then
// republishes all later messages.
func Rewind(ctx context.Context, db database.DB, stream string, target int64, reason string) error {
	return rewind(ctx, db, stream, target, reason, false, nil, nil)
}

// RewindAfterLoss is like Rewind, but is used for a stream that has lost messages. It records the stream's current creation
// time and last sequence number. Messages that have already finished are not republished.
func RewindAfterLoss(ctx context.Context, db database.DB, stream string, target int64, reason string, created time.Time, lastSeq uint64) error {
	return rewind(ctx, db, stream, target, reason, true, created.UnixNano(), int64(lastSeq))
}

func rewind(ctx context.Context, db database.DB, stream string, target int64, reason string, lost bool, created, last any) error {
	return database.Exec(ctx, db, "rewind", rewindSQL, pgx.StrictNamedArgs{
		"stream": stream, "target": target, "reason": reason, "lost": lost, "created": created, "stream_seq": last,
	})
}
