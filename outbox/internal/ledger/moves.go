package ledger

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

// When a subject is assigned to another stream, the relay copies the subject's messages from the old stream to the new
// one. These messages belong to no batch in the new stream's ledger, so two other rows account for them. Both have
// moved_xid set to the oldest transaction that may have an unfinished message in the old stream.
//
// 1. The row that declares the stream's new subjects announces the move.
// 2. The row that RecordMove appends completes the move, and records the stream's last sequence number at that time.
//
// If the stream loses messages before the second row has been acknowledged, the relay republishes all unfinished
// messages of the outbox. When a consumer has passed that row, the relay compares the moved messages with the inbox.

// announcedSQL returns the moved_xid of the moves that have been announced but not completed, or no row if there are none.
const announcedSQL = `
SELECT moved_xid::text FROM jetbox.relay_batch
WHERE stream = $1 AND moved_xid IS NOT NULL
	AND seq > (SELECT coalesce(max(seq), 0) FROM jetbox.relay_batch WHERE stream = $1 AND moved_xid IS NOT NULL AND rewound_to IS NULL)
ORDER BY relay_batch.moved_xid LIMIT 1`

// recordMoveSQL repeats the position of the newest row. If the move was not announced, its messages did not come from a
// work queue. There is then nothing to compare with the inbox, so moved_xid is later than every published message.
const recordMoveSQL = `
INSERT INTO jetbox.relay_batch (stream, seq, epoch, generation, snap, prev_snap, pos_id, n, stream_created, stream_seq, moved_xid)
SELECT b.stream, b.seq + 1, lease.epoch, b.generation, b.snap, b.prev_snap, b.pos_id, 0, @created, @stream_seq,
	coalesce(nullif(@xid::text, '')::xid8, pg_snapshot_xmax(b.snap))
FROM jetbox.relay_batch b, jetbox.relay_lease lease
WHERE b.stream = @stream AND b.seq = @seq AND lease.epoch = @epoch`

// RecordMove records that the stream has received all messages of its subjects from other streams. It does nothing
// unless a move was announced or copied is true. It calls state to get the stream's state after the move.
func (l *Ledger) RecordMove(ctx context.Context, copied bool, state func() (records.State, error)) error {
	var xid string
	if err := l.Conn.QueryRow(ctx, `SELECT coalesce((`+announcedSQL+`), '')`, l.Stream).Scan(&xid); err != nil {
		return fmt.Errorf("check whether messages were moved to the stream: %w", err)
	}
	if l.Seq == 0 || xid == "" && !copied { // a stream without a ledger receives the whole outbox anyway
		return nil
	}
	has, err := state()
	if err != nil {
		return err
	}
	return l.write(ctx, l.Conn, recordMoveSQL, pgx.StrictNamedArgs{
		"stream": l.Stream, "seq": l.Seq, "epoch": l.Epoch, "xid": xid, "created": has.Created.UnixNano(), "stream_seq": int64(has.LastSeq),
	})
}

// snapshotSQL follows the rewinds after a batch. If messages were moved to the stream after the batch, it also excludes
// their transactions from the snapshot.
const snapshotSQL = `
WITH RECURSIVE back (seq) AS (SELECT @batch::bigint` + FurtherBackSQL + `
), batch AS (
	SELECT seq, coalesce(prev_snap, snap) AS snap FROM jetbox.relay_batch WHERE stream = @stream AND seq = (SELECT min(seq) FROM back)
)
SELECT coalesce(
	(SELECT format('%1$s:%1$s:', least(m.moved_xid, pg_snapshot_xmin(b.snap))) FROM batch b, jetbox.relay_batch m
		WHERE m.stream = @stream AND m.seq > b.seq AND m.moved_xid < pg_snapshot_xmax(b.snap) ORDER BY m.moved_xid LIMIT 1),
	(SELECT snap::text FROM batch), '` + records.Genesis + `')`

// Snapshot returns a snapshot whose visible messages had all reached the stream by the given batch, and have not been
// republished since.
func Snapshot(ctx context.Context, db database.DB, stream string, batch int64) (snap string, err error) {
	if err := db.QueryRow(ctx, snapshotSQL, pgx.StrictNamedArgs{"stream": stream, "batch": batch}).Scan(&snap); err != nil {
		return "", fmt.Errorf("read the ledger: %w", err)
	}
	return snap, nil
}
