package store

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

const failuresSQL = `
SELECT DISTINCT ON (message_id, attempt) message_id, attempt, failed_at, error, coalesce(error_type, ''), CASE kind WHEN 'failed' THEN '' ELSE kind END
FROM jetbox.failed_attempt
WHERE message_id = ANY ($2::uuid[]) AND kind <> 'snoozed' AND jetbox.shares_history($1, consumer) ORDER BY message_id, attempt, failed_at DESC`

// AddDeadLetters inserts ds into jetbox.dead_letter together with their recorded attempts. It returns the number of
// attempts in each dead letter.
func (s Store) AddDeadLetters(ctx context.Context, tx pgx.Tx, ds []*delivery.Delivery) (map[*delivery.Delivery]int, error) {
	if len(ds) == 0 {
		return nil, nil
	}
	var b pgx.Batch
	var a deadletter.Attempt
	history := map[*delivery.Delivery][]deadletter.Attempt{}
	remember := func(d *delivery.Delivery) { history[d] = append(history[d], a) }
	Ask(&b, ds, remember, []any{&a.Attempt, &a.At, &a.Error, &a.Type, &a.Kind}, failuresSQL, s.Consumer, delivery.IDs(ds))
	s.endListeners(&b, ds)
	if err := tx.SendBatch(ctx, &b).Close(); err != nil {
		return nil, fmt.Errorf("read the failed attempts: %w", err)
	}
	letters, counts := make([]deadletter.Letter, len(ds)), map[*delivery.Delivery]int{}
	for i, d := range ds {
		attempts := len(history[d])
		if attempts > 0 && history[d][0].Kind.IsDeferral() { // a deferral is not a failed attempt
			attempts--
		}
		counts[d] = attempts
		letters[i] = deadletter.Letter{
			MessageID: d.Env.ID, Consumer: s.Consumer, Subject: d.Subject(), Key: d.Env.Key,
			Headers: d.Env.Headers, Payload: d.Carried().Body, ContentType: d.Carried().ContentType,
			Reason: verdict.Line(d.Outcome.Reason.Error(), delivery.MaxReason), Errors: history[d], Attempts: attempts,
			Stream: d.Meta.Stream, StreamSeq: d.Meta.Sequence.Stream,
		}
	}
	return counts, deadletter.Insert(ctx, tx, letters...)
}

// KeepLost stores the messages of jobs that the database has lost, and of twins, as dead letters. Each letter has an ID of its own, so it
// does not end the job that has the message's ID: it triggers no step and blocks no key, and the application can enqueue a lost job again.
func (s Store) KeepLost(ctx context.Context, tx pgx.Tx, ds []*delivery.Delivery) error {
	var lost []deadletter.Letter
	for _, d := range ds {
		l := deadletter.Letter{
			MessageID: d.Env.ID, Consumer: deadletter.Relay, Subject: d.Subject(), Key: d.Env.Key,
			Headers: d.Env.Headers, Payload: d.Carried().Body, ContentType: d.Carried().ContentType,
			Reason: d.Outcome.Reason.Error(), Stream: d.Meta.Stream, StreamSeq: d.Meta.Sequence.Stream,
		}
		if d.State != delivery.Twin {
			l.MessageID, l.LostID = wire.LostID(d.Env.ID), &d.Env.ID
			l.Reason += fmt.Sprintf(" %s: before you redrive it, check that its work is still wanted and that no external call has already done it", d.Env.ID)
			lost = append(lost, l)
		} else if err := deadletter.InsertTwin(ctx, tx, l); err != nil {
			return err
		}
	}
	return deadletter.Insert(ctx, tx, lost...)
}
