package store

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/deadletter"
	"github.com/jetboxhq/jetbox/internal/failure"
)

// attemptsSQL records attempts. It preserves the time of a message's first deferral, because GiveUpAfter is counted from
// that time.
const attemptsSQL = `
INSERT INTO jetbox.failed_attempt AS f (message_id, consumer, attempt, error, retry_at, busy_key, job_subject, asleep, error_type)
SELECT id, $1, attempt, error, clock_timestamp() + delay, nullif(key, ''), subject, asleep, nullif(kind, '')
FROM unnest($2::uuid[], $3::int[], $4::text[], $5::interval[], $6::text[], $7::text[], $8::bool[], $9::text[])
	AS k (id, attempt, error, delay, key, subject, asleep, kind) ORDER BY id
ON CONFLICT (message_id, consumer, attempt) DO UPDATE
SET error = excluded.error, failed_at = excluded.failed_at, retry_at = excluded.retry_at, busy_key = excluded.busy_key, asleep = excluded.asleep,
	error_type = excluded.error_type, deferred_since = CASE f.attempt WHEN 0 THEN coalesce(f.deferred_since, f.failed_at) END`

// RecordStart records the attempt at d before it starts. If the worker dies during the attempt, the record stays. That record
// counts as a failed attempt only if d was already suspected of causing a crash. Otherwise it marks d as a suspect.
func (s Store) RecordStart(ctx context.Context, db database.DB, d *delivery.Delivery) error {
	ids, text := delivery.IDs([]*delivery.Delivery{d}), deadletter.Uncounted
	if d.IsSuspect() {
		text = deadletter.Unfinished
	}
	return database.ExecTx(ctx, db, "record the attempt", attemptsSQL, s.Consumer, ids, []int{d.Attempt}, []string{text}, []*time.Duration{nil},
		[]string{""}, []string{deadletter.Text(d.Subject())}, []bool{false}, []string{""})
}

// RecordFailures records the error of each of ds, and the time of its next attempt.
func (s Store) RecordFailures(b *pgx.Batch, ds []*delivery.Delivery) {
	if len(ds) == 0 {
		return
	}
	attempts, errs, delays := make([]int, len(ds)), make([]string, len(ds)), make([]time.Duration, len(ds))
	keys, subjects, kinds := make([]string, len(ds)), make([]string, len(ds)), make([]string, len(ds))
	for i, d := range ds {
		text := d.Failure.Error()
		kind, _ := failure.Describe(d.Failure)
		subjects[i], kinds[i] = deadletter.Text(d.Subject()), deadletter.Text(verdict.Line(kind, 200))
		if busy, ok := errors.AsType[*verdict.BusyError](d.Failure); ok {
			keys[i] = deadletter.Text(busy.Key)
			if busy.NotCalled {
				text = deadletter.NotCalled + text
			}
		}
		attempts[i], errs[i], delays[i] = d.Attempt, deadletter.Text(text[:min(len(text), 8192)]), d.Outcome.Delay
		if d.Outcome.Kind == delivery.Deferred {
			attempts[i] = delivery.WhileBusy
		} else if d.Outcome.Kind == delivery.Snoozed {
			attempts[i] = delivery.WhileSnoozed
		}
		if d.Noted && attempts[i] != d.Attempt {
			s.RemoveAttempt(b, d)
		}
	}
	asleep := delivery.Column(ds, func(d *delivery.Delivery) bool { return d.Outcome.Asleep })
	b.Queue(attemptsSQL, s.Consumer, delivery.IDs(ds), attempts, errs, delays, keys, subjects, asleep, kinds)
}

const removeAttemptSQL = `
DELETE FROM jetbox.failed_attempt WHERE message_id = $1 AND consumer = $2 AND attempt = $3 AND error IN ($4, $5)`

// RemoveAttempt deletes the record of an attempt that was interrupted through no fault of the message.
func (s Store) RemoveAttempt(b *pgx.Batch, d *delivery.Delivery) {
	b.Queue(removeAttemptSQL, d.ID(), s.Consumer, d.Attempt, deadletter.Unfinished, deadletter.Uncounted)
}

const forgetSQL = `DELETE FROM jetbox.failed_attempt WHERE message_id = ANY ($2::uuid[]) AND jetbox.shares_history($1, consumer)`

// Forget removes the failed attempts of ds, which must be finished messages.
func (s Store) Forget(b *pgx.Batch, ds []*delivery.Delivery) {
	if ds = delivery.Those(ds, (*delivery.Delivery).OnRecord); len(ds) > 0 {
		b.Queue(forgetSQL, s.Consumer, delivery.IDs(ds))
	}
}
