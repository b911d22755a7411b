package repair

import (
	"context"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

// Discarded holds the messages that the relay could not publish, and that an operator has since discarded. No consumer
// has a record of these messages, so a replay must not publish them. Each message ID maps to the outbox id of the row
// that was rejected.
type Discarded map[uuid.UUID]int64

const discardedSQL = `SELECT coalesce(json_object_agg(message_id, outbox_id), '{}') FROM jetbox.discarded_rows()`

// ReadDiscarded returns all discarded messages that the relay had rejected.
func ReadDiscarded(ctx context.Context, db database.DB) (Discarded, error) {
	return database.Value[Discarded](ctx, db, "read the discarded messages", discardedSQL)
}

// LeaveOut removes the discarded rows from b. A message that was enqueued again under the same ID is kept.
func (d Discarded) LeaveOut(b *records.Batch) {
	if len(d) > 0 {
		b.LeaveOut(func(r *records.Row) bool { return r.ID <= d[r.MessageID] })
	}
}
