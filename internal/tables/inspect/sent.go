package inspect

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// Sent describes a published message and the batch that contained it.
type Sent struct {
	Stream      string    `json:"stream"`
	Batch       int64     `json:"batch"`
	OutboxID    int64     `json:"outbox_id"`
	MessageID   uuid.UUID `json:"id"`
	Subject     string    `json:"subject"`
	Key         *string   `json:"key,omitempty"`
	PublishedAt time.Time `json:"published_at"`
}

// Place is a cursor for ReadSent. It maps the name of each stream to the number of the last batch that was read.
type Place map[string]int64

const lastBatchesSQL = `SELECT coalesce(json_object_agg(stream, coalesce(seq, 0)), '{}') FROM jetbox.relay_position`

// LastBatches returns the number of the newest batch of each stream. Pass the result to ReadSent to read only later batches.
func LastBatches(ctx context.Context, db database.DB) (place Place, err error) {
	return database.Value[Place](ctx, db, "outbox: read the latest batches", lastBatchesSQL)
}

// sentAtMost limits the messages that ReadSent returns for one stream. One ledger row covers fewer messages than that.
const sentAtMost = 9000

// newSQL examines the batches of stream $3 that follow batch $1. It returns the newest batch, the last batch that must be skipped
// so that at most $2 messages remain ($1 if none is skipped), and the number of skipped messages.
const newSQL = `
SELECT coalesce(max(seq), $1), coalesce(max(seq) FILTER (WHERE so_far > $2), $1),
	coalesce(sum(n) FILTER (WHERE so_far > $2), 0)
FROM (SELECT seq, n, sum(n) OVER (ORDER BY seq DESC) AS so_far FROM jetbox.relay_batch WHERE stream = $3 AND seq > $1) l`

// byBatchSQL is a condition that is true if batch l published outbox row o: l covers the row, the previous batch p does not, and
// the relay has not made the row a dead letter.
const byBatchSQL = `
	AND jetbox.covers(l.snap, l.prev_snap, l.pos_id, o.id, o.xid)
	AND jetbox.covers(p.snap, p.prev_snap, p.pos_id, o.id, o.xid) IS NOT TRUE
	AND NOT EXISTS (SELECT FROM jetbox.dead_letter d WHERE d.message_id = o.message_id AND d.consumer = '$relay' AND d.outbox_id = o.id)`

// sentSQL excludes rows that were held back to wait for a turn, because those messages are published from a new row.
const sentSQL = `
SELECT l.stream, l.seq AS batch, o.id AS outbox_id, o.message_id, o.subject, o.key,
	greatest(o.created_at, l.published_at) AS published_at
FROM jetbox.relay_batch l
JOIN jetbox.relay_stream s ON s.name = l.stream
LEFT JOIN jetbox.relay_batch p ON p.stream = l.stream AND p.seq = l.seq - 1
JOIN jetbox.outbox o ON o.id BETWEEN l.first_id AND l.last_id AND o.subject ~ s.takes
WHERE l.stream = $3 AND l.seq > $1 AND l.seq <= $2
	AND (o.turn IS NOT NULL OR o.unique_key IS NULL AND NOT ` + hasRuleSQL + `)` + byBatchSQL + `
ORDER BY l.seq, o.id`

// ReadSent returns the messages that were published after the given position, and the position to pass to the next call. If a
// stream has too many new messages, ReadSent skips the older ones and returns their number in skipped.
func ReadSent(ctx context.Context, db *pgx.Conn, after Place) (list []Sent, last Place, skipped int64, err error) {
	err = database.ReadSnapshot(ctx, db, func(tx pgx.Tx) error {
		if last, err = LastBatches(ctx, tx); err != nil {
			return err
		}
		for stream, newest := range last {
			if newest <= after[stream] {
				continue
			}
			var from, left int64
			if err := tx.QueryRow(ctx, newSQL, after[stream], sentAtMost, stream).Scan(&newest, &from, &left); err != nil {
				return err
			}
			sent, err := database.Collect[Sent](ctx, tx, "outbox: read published jobs", sentSQL, from, newest, stream)
			if err != nil {
				return err
			}
			list, skipped = append(list, sent...), skipped+left
		}
		return nil
	})
	if err != nil {
		return nil, after, 0, fmt.Errorf("outbox: read published jobs: %w", err)
	}
	slices.SortStableFunc(list, func(a, b Sent) int { return a.PublishedAt.Compare(b.PublishedAt) })
	return list, last, skipped, nil
}
