package outbox

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/outbox/internal/ledger"
)

// History is one row of a message in the outbox, and the batch that published it. A message may have several.
//
// Deprecated: this exists for the command "jetbox show". It keeps working, but new programs should use the command.
type History struct {
	OutboxID    int64      `json:"outbox_id" db:"id"`
	Subject     string     `json:"subject"`
	Key         *string    `json:"key,omitempty"`
	CreatedAt   time.Time  `json:"created_at"`
	Batch       *int64     `json:"batch,omitempty"`
	PublishedAt *time.Time `json:"published_at,omitempty"`
	Stream      *string    `json:"stream,omitempty"`     // where the message goes
	StreamSeq   *int64     `json:"stream_seq,omitempty"` // the stream's last sequence after the batch
	// Deprecated: use Stream and StreamSeq.
	Streams map[string]streamState `json:"streams,omitempty" db:"-"`
	Turn    bool                   `json:"turn,omitempty"` // the relay has made this row when the message's turn had come
	Held    bool                   `json:"held,omitempty"` // not published: the message waits, or has waited, for its turn
}

// streamState is what a stream had acknowledged when a batch was recorded.
type streamState struct {
	Created time.Time `json:"created,omitzero"`
	LastSeq uint64    `json:"last_seq"`
}

// hasRuleSQL says that the subject of row o has a rule.
const hasRuleSQL = `EXISTS (SELECT FROM jetbox.subject r
		WHERE o.subject ~ ('^' || replace(replace(replace(r.pattern, '.', '[.]'), '*', '[^.]+'), '>', '.+') || '$'))`

// historySQL goes by last_id: it looks at few more batches than were published while the row's transaction was open.
//
// A message that a worker has taken along behind another one has no row for its turn. Once it has ended, only its rule tells that it has waited.
// A message without a rule or a unique key was not held back. It is in jetbox.waiting, or has a turn, only because of a long retry delay.
const historySQL = `
SELECT o.id, o.subject, o.key, o.created_at, b.seq AS batch, b.published_at, s.name AS stream, b.stream_seq,
	o.turn IS NOT NULL AS turn,
	o.turn IS NULL AND (o.unique_key IS NOT NULL OR ` + hasRuleSQL + ` OR EXISTS (SELECT FROM jetbox.waiting w WHERE w.message_id = $1 AND w.id = o.id))
		AND (coalesce(lead(o.turn IS NOT NULL) OVER (ORDER BY o.id), EXISTS (SELECT FROM jetbox.waiting w WHERE w.message_id = $1)
			OR EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = $1 AND i.consumer = '$relay' AND i.result ->> 'merged_into' IS NOT NULL))
		OR ` + hasRuleSQL + ` AND EXISTS (SELECT FROM jetbox.ended(ARRAY[$1::uuid]))) AS held
FROM jetbox.outbox o
LEFT JOIN jetbox.relay_stream s ON o.subject ~ s.takes
LEFT JOIN LATERAL (
	SELECT l.seq, greatest(o.created_at, l.published_at) AS published_at, l.stream_seq FROM jetbox.relay_batch l
	LEFT JOIN jetbox.relay_batch p ON p.stream = l.stream AND p.seq = l.seq - 1
	WHERE l.stream = s.name AND l.last_id >= o.id AND l.first_id <= o.id` + byBatchSQL + `
	ORDER BY l.last_id LIMIT 1) b ON true
WHERE o.message_id = $1
ORDER BY o.id`

// ReadHistory returns what the outbox and its ledger still know of a message, oldest first.
//
// Deprecated: this exists for the command "jetbox show". It keeps working, but new programs should use the command.
func ReadHistory(ctx context.Context, db *pgx.Conn, id uuid.UUID) (list []History, err error) {
	err = database.ReadSnapshot(ctx, db, func(tx pgx.Tx) error {
		list, err = database.Collect[History](ctx, tx, "outbox: read the message's history", historySQL, id)
		return err
	})
	for i, t := range list {
		if t.Stream != nil && t.StreamSeq != nil {
			list[i].Streams = map[string]streamState{*t.Stream: {LastSeq: uint64(*t.StreamSeq)}}
		}
	}
	return list, err
}

// Sent is a message as a batch of the ledger published it.
//
// Deprecated: this exists for the command "jetbox tail". It keeps working, but new programs should use the command.
type Sent struct {
	Stream      string    `json:"stream"`
	Batch       int64     `json:"batch"`
	OutboxID    int64     `json:"outbox_id"`
	MessageID   uuid.UUID `json:"id"`
	Subject     string    `json:"subject"`
	Key         *string   `json:"key,omitempty"`
	PublishedAt time.Time `json:"published_at"`
}

// Place is how far a reader of ReadSent has come: a batch of each stream.
//
// Deprecated: this exists for the command "jetbox tail". It keeps working, but new programs should use the command.
type Place map[string]int64

const lastBatchesSQL = `SELECT coalesce(json_object_agg(stream, coalesce(seq, 0)), '{}') FROM jetbox.relay_position`

// LastBatches returns the newest batch of each stream, from where ReadSent goes on.
//
// Deprecated: this exists for the command "jetbox tail". It keeps working, but new programs should use the command.
func LastBatches(ctx context.Context, db database.DB) (place Place, err error) {
	if err := db.QueryRow(ctx, lastBatchesSQL).Scan(&place); err != nil {
		return nil, fmt.Errorf("outbox: read the latest batches: %w", err)
	}
	return place, nil
}

// newSQL finds the newest batch after $1 of stream $3, the one from which $2 messages suffice, and how many came
// before.
const newSQL = `
SELECT coalesce(max(seq), $1), coalesce(max(seq) FILTER (WHERE so_far > $2), $1),
	coalesce(sum(n) FILTER (WHERE so_far > $2), 0)
FROM (SELECT seq, n, sum(n) OVER (ORDER BY seq DESC) AS so_far FROM jetbox.relay_batch WHERE stream = $3 AND seq > $1) l`

// byBatchSQL says that batch l published message o: l covers o, p before it does not, and o is no dead letter.
const byBatchSQL = `
	AND jetbox.covers(l.snap, l.prev_snap, l.pos_id, o.id, o.xid)
	AND jetbox.covers(p.snap, p.prev_snap, p.pos_id, o.id, o.xid) IS NOT TRUE
	AND NOT EXISTS (SELECT FROM jetbox.dead_letter d WHERE d.message_id = o.message_id AND d.consumer = '$relay' AND d.outbox_id = o.id)`

// sentSQL leaves out rows whose messages wait for their turn: they get another row for it.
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

// ReadSent returns the messages of the batches after a place, and the place to go on from. If they are too many at
// once, it leaves out the older ones and says how many.
//
// Deprecated: this exists for the command "jetbox tail". It keeps working, but new programs should use the command.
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
			most := ledger.RowsAtMost // the newest batch always fits
			if err := tx.QueryRow(ctx, newSQL, after[stream], most, stream).Scan(&newest, &from, &left); err != nil {
				return err
			}
			sent, err := database.Collect[Sent](ctx, tx, "outbox: read published messages", sentSQL, from, newest, stream)
			if err != nil {
				return err
			}
			list, skipped = append(list, sent...), skipped+left
		}
		return nil
	})
	if err != nil {
		return nil, after, 0, fmt.Errorf("outbox: read published messages: %w", err)
	}
	slices.SortStableFunc(list, func(a, b Sent) int { return a.PublishedAt.Compare(b.PublishedAt) })
	return list, last, skipped, nil
}
