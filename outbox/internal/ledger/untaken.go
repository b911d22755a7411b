package ledger

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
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

// overdueSQL selects the messages that have been waiting for a stream for longer than any worker's unhandled_timeout.
const overdueSQL = `SELECT ARRAY (SELECT jetbox.overdue_for_stream($1))`

// judgeUntaken moves the messages that match no stream to jetbox.waiting, because a deployment may be about to declare their stream. Those
// that have waited for too long become dead letters. It skips messages that were already published or have finished. The relay reads such
// messages again after a change to jetbox.yaml or during a replay.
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
		return fmt.Errorf("check which jobs were published to an earlier stream: %w", err)
	}
	settled := make(map[int64]bool, len(list))
	for _, id := range list {
		settled[id] = true
	}
	overdue, err := database.Value[[]uuid.UUID](ctx, l.Conn, "check how long jobs have waited for a stream", overdueSQL, messages)
	if err != nil {
		return err
	}
	waits := map[int64]bool{}
	var dead []string // subjects
	for _, d := range b.Untaken {
		if waits[d.OutboxID] = !slices.Contains(overdue, d.MessageID); !waits[d.OutboxID] && !settled[d.OutboxID] {
			b.Dead, dead = append(b.Dead, d), append(dead, d.Subject)
		}
	}
	if len(dead) > 0 {
		if err := database.Exec(ctx, l.Conn, "end the listeners without a stream", `SELECT jetbox.end_unhandled_listeners($1)`, dead); err != nil {
			return err
		}
	}
	b.Untaken = nil
	b.LeaveOut(func(r *records.Row) bool { return settled[r.ID] })
	for _, r := range b.Rows {
		if waits[r.ID] && r.Turn == "" {
			b.Held, b.Streamless = append(b.Held, r), r.Subject
		} else if waits[r.ID] {
			b.Returned = append(b.Returned, r)
		}
	}
	return nil
}

const finishedSQL = `SELECT array_agg(e.id) FROM jetbox.ends(ARRAY (SELECT jetbox.ended_for_all($1, $2))) e WHERE e.consumer <> '$relay'`

// spareFinished prevents a replay from turning finished messages into dead letters when their subject no longer has a consumer.
func (l *Ledger) spareFinished(ctx context.Context, b *records.Batch) error {
	var ids []uuid.UUID
	var subjects []string
	for _, d := range b.Dead {
		if strings.HasSuffix(d.Reason, records.NoInterest) {
			ids, subjects = append(ids, d.MessageID), append(subjects, d.Subject)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	if err := l.Conn.QueryRow(ctx, finishedSQL, ids, subjects).Scan(&ids); err != nil {
		return fmt.Errorf("check which jobs without a consumer have finished: %w", err)
	}
	b.Dead = slices.DeleteFunc(b.Dead, func(d deadletter.Letter) bool { return slices.Contains(ids, d.MessageID) })
	return nil
}

const endedJobsSQL = `
SELECT array_agg(e.id) FROM jetbox.ends($1) e
WHERE e.ended_as IN ('done', 'cancelled', 'dead', 'expired') AND e.consumer <> '$relay' AND (SELECT s.queue FROM jetbox.relay_stream s WHERE s.name = $2)`

// skipEndedJobs keeps a replay from moving the finished jobs of a work queue to jetbox.waiting, where they would use up a rate limit.
func (l *Ledger) skipEndedJobs(ctx context.Context, b *records.Batch) error {
	if len(b.Held) == 0 {
		return nil
	}
	var ids []pgtype.UUID
	if err := l.Conn.QueryRow(ctx, endedJobsSQL, messageIDs(b.Held), l.Stream).Scan(&ids); err != nil {
		return fmt.Errorf("check which replayed jobs have finished: %w", err)
	}
	ended := make(map[uuid.UUID]bool, len(ids))
	for _, id := range ids {
		ended[id.Bytes] = true
	}
	b.Held = slices.DeleteFunc(b.Held, func(r records.Row) bool { return ended[r.MessageID] })
	return nil
}

func messageIDs(rows []records.Row) []pgtype.UUID {
	ids := make([]pgtype.UUID, len(rows))
	for i := range rows {
		ids[i] = pgtype.UUID{Bytes: rows[i].MessageID, Valid: true}
	}
	return ids
}

// returnTurnsSQL keeps the messages in jetbox.waiting, until their next turn, which preserves their order.
const returnTurnsSQL = `SELECT jetbox.await_stream($1)`

// returnTurns ends the turns of rows, and gives them new turns later.
func returnTurns(ctx context.Context, tx pgx.Tx, rows []records.Row) error {
	if len(rows) == 0 {
		return nil
	}
	return database.Exec(ctx, tx, "defer jobs until a stream accepts them", returnTurnsSQL, messageIDs(rows))
}
