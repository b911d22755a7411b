package repair

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/tables/control"
)

// In resendMovedSQL, the CTE "change" has a row only if the relay has not seen the lost stream since the configuration
// changed. The CTE "gained" lists the streams that were created by that change, each with the snapshot from which it
// began to read the outbox. A message that has been re-enqueued since that snapshot is skipped, because it will reach its new
// stream anyway.
const resendMovedSQL = `
WITH change AS MATERIALIZED (
	SELECT p.takes, p.changed_at FROM jetbox.past_position p
	WHERE p.stream = @stream AND (SELECT b.reason FROM jetbox.relay_batch b WHERE b.stream = @stream ORDER BY b.seq DESC LIMIT 1) = @declared
	ORDER BY p.changed_at DESC LIMIT 1
), gained AS MATERIALIZED (
	SELECT c.takes AS took, s.takes, b.snap FROM change c, jetbox.relay_stream s JOIN jetbox.relay_batch b ON b.stream = s.name AND b.rewound_to IS NOT NULL
	WHERE s.name <> @stream AND b.reason = @declared AND b.stream_created IS NULL AND b.published_at >= c.changed_at
), open AS MATERIALIZED (
	SELECT o.* FROM jetbox.outbox o
	WHERE EXISTS (SELECT FROM gained) AND CASE
		WHEN EXISTS (SELECT FROM gained g WHERE o.subject ~ g.took AND o.subject ~ g.takes AND pg_visible_in_snapshot(o.xid, g.snap))
		THEN NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = o.message_id AND i.day = jetbox.inbox_day(o.message_id) OFFSET 0) END
)
INSERT INTO jetbox.outbox (message_id, subject, key, headers, payload, payload_bytes, content_type, resend, turn, created_at)
SELECT message_id, subject, key, headers, payload, payload_bytes, content_type, true, turn, greatest(clock_timestamp(), created_at)
FROM open o WHERE message_id NOT IN (SELECT jetbox.ended(ARRAY (SELECT message_id FROM open))) AND ` + currentSQL + `
	AND message_id NOT IN (SELECT r.message_id FROM gained g JOIN jetbox.outbox r ON r.xid >= pg_snapshot_xmin(g.snap)
		WHERE r.resend AND NOT pg_visible_in_snapshot(r.xid, g.snap))
ORDER BY id`

// resendMoved handles a work queue that was lost in the same deploy that gave some of its subjects to a new stream.
// Rewinding the lost stream does not republish the messages on those subjects, because they no longer belong to it.
// They cannot be moved to the new stream either, because they were lost with the old one. resendMoved therefore
// enqueues the unfinished messages of those subjects again.
func resendMoved(ctx context.Context, db database.DB, stream string) error {
	return database.Exec(ctx, db, "re-enqueue lost messages whose subjects have moved to another stream", resendMovedSQL,
		pgx.StrictNamedArgs{"stream": stream, "declared": control.DeclaredAnew, "consumer": "", "any": true})
}
