package store

import (
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

const keepCursorsSQL = `
WITH c AS (SELECT * FROM unnest($2::uuid[], $3::text[]) AS c (id, cursor)),
	cleared AS (DELETE FROM jetbox.kept_cursor WHERE message_id = ANY (ARRAY (SELECT id FROM c WHERE cursor = '')) AND jetbox.shares_history($1, consumer))
INSERT INTO jetbox.kept_cursor AS k (message_id, consumer, cursor) SELECT id, $1, cursor FROM c WHERE cursor <> '' ORDER BY id
ON CONFLICT (message_id, consumer) DO UPDATE SET cursor = excluded.cursor, kept_at = excluded.kept_at`

// KeepCursors stores the cursor of each of ds for its next attempt. A nil cursor changes nothing, and an empty one removes
// the stored cursor.
func (s Store) KeepCursors(b *pgx.Batch, ds []*delivery.Delivery, cursor func(*delivery.Delivery) *string) {
	if ds = delivery.Those(ds, func(d *delivery.Delivery) bool { return cursor(d) != nil }); len(ds) > 0 {
		b.Queue(keepCursorsSQL, s.Consumer, delivery.IDs(ds), delivery.Column(ds, cursor))
	}
}

const endCursorsSQL = `DELETE FROM jetbox.kept_cursor WHERE message_id = ANY ($2::uuid[]) AND jetbox.shares_history($1, consumer)`

// EndCursors removes the cursors of the finished messages ds.
func (s Store) EndCursors(b *pgx.Batch, ds []*delivery.Delivery) {
	if ds = delivery.Those(ds, func(d *delivery.Delivery) bool { return d.Cursor != "" || d.StoppedAt != nil }); len(ds) > 0 {
		b.Queue(endCursorsSQL, s.Consumer, delivery.IDs(ds))
	}
}
