package store

import (
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

const (
	keepLogsSQL = `
INSERT INTO jetbox.run_log (message_id, consumer, attempt, log, late_error)
SELECT id, $1, attempt, log, late FROM unnest($2::uuid[], $3::int[], $4::text[], $5::text[]) AS k (id, attempt, log, late) ORDER BY id
ON CONFLICT (message_id, consumer) DO UPDATE SET attempt = excluded.attempt, log = excluded.log, late_error = excluded.late_error, written_at = excluded.written_at`
	removeLogsSQL = `DELETE FROM jetbox.run_log WHERE message_id = ANY ($2::uuid[]) AND jetbox.shares_history($1, consumer)`
)

// KeepLogs stores the latest log and trace of each failed message, and of each successful message whose handler has set KeepLog or
// has failed after answering. For the other successful messages, it deletes the log of an earlier attempt.
func (s Store) KeepLogs(b *pgx.Batch, done, failed []*delivery.Delivery) {
	var kept, old []*delivery.Delivery
	for _, d := range done {
		if d.Log != "" && d.Handler.Limits.KeepLog || d.LateError != "" {
			kept = append(kept, d)
		} else if d.OnRecord() {
			old = append(old, d)
		}
	}
	for _, d := range failed {
		if d.Outcome.Kind != delivery.Deferred && d.LogWithTrace() != "" {
			kept = append(kept, d)
		}
	}
	if len(kept) > 0 {
		b.Queue(keepLogsSQL, s.Consumer, delivery.IDs(kept), delivery.Column(kept, func(d *delivery.Delivery) int { return d.Attempt }),
			delivery.Column(kept, (*delivery.Delivery).LogWithTrace), delivery.Column(kept, func(d *delivery.Delivery) string { return d.LateError }))
	}
	if len(old) > 0 {
		b.Queue(removeLogsSQL, s.Consumer, delivery.IDs(old))
	}
}
