package ledger

import (
	"context"
	"fmt"
	"slices"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

// settledBeforeSQL selects, among the given outbox rows, those that need no dead letter: rows that were published
// before jetbox.yaml changed, and rows whose message has already ended.
const settledBeforeSQL = `
SELECT o.id FROM jetbox.outbox o JOIN unnest($1::bigint[]) AS u (id) USING (id)
WHERE EXISTS (SELECT FROM jetbox.past_position) AND o.id BETWEEN $2 AND $3 AND EXISTS (
	SELECT FROM jetbox.past_position p WHERE o.subject ~ p.takes AND jetbox.covers(p.snap, p.prev_snap, p.pos_id, o.id, o.xid))
UNION
SELECT u.id FROM unnest($1::bigint[], $4::uuid[]) AS u (id, message_id)
WHERE u.message_id IN (SELECT jetbox.ended_for_all($4, $5))`

// judgeUntaken turns the messages that match no stream into dead letters. It skips messages that were already published
// or have finished. The relay reads such messages again after a change to jetbox.yaml or during a replay.
func (l *Ledger) judgeUntaken(ctx context.Context, b *records.Batch) error {
	if len(b.Untaken) == 0 {
		return nil
	}
	ids, messages, subjects := make([]int64, len(b.Untaken)), make([]uuid.UUID, len(b.Untaken)), make([]string, len(b.Untaken))
	for i, d := range b.Untaken {
		ids[i], messages[i], subjects[i] = d.OutboxID, d.MessageID, d.Subject
	}
	rows, _ := l.Conn.Query(ctx, settledBeforeSQL, ids, slices.Min(ids), slices.Max(ids), messages, subjects) // CollectRows returns the query's error
	list, err := pgx.CollectRows(rows, pgx.RowTo[int64])
	if err != nil {
		return fmt.Errorf("check which messages were published to an earlier stream: %w", err)
	}
	settled := make(map[int64]bool, len(list))
	for _, id := range list {
		settled[id] = true
	}
	for _, d := range b.Untaken {
		if !settled[d.OutboxID] {
			b.Dead = append(b.Dead, d)
		}
	}
	b.Untaken = nil
	b.LeaveOut(func(r *records.Row) bool { return settled[r.ID] })
	return nil
}
