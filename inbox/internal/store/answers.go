package store

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database"
)

// tryLockAnswersSQL is queued before calls to SQL functions that would otherwise block indefinitely on an uncommitted answer.
const tryLockAnswersSQL = `SELECT jetbox.try_lock_answers($1)`

const awaitSQL = `SELECT jetbox.await_answers($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14)`

// Await records that the handlers of ds have started asynchronous work. The messages are stored in jetbox.awaited
// instead of the inbox. If no answer arrives in time, the relay republishes the message after the handler's retry
// delay. If that was the message's last attempt, the relay republishes it without a delay, and it becomes a dead
// letter.
func (s Store) Await(b *pgx.Batch, ds []*delivery.Delivery) {
	if len(ds) == 0 {
		return
	}
	args, _ := delivery.Args(delivery.Column(ds, (*delivery.Delivery).AsReceived))
	within, delays := make([]time.Duration, len(ds)), make([]time.Duration, len(ds))
	next, declined, traces := make([]string, len(ds)), make([]string, len(ds)), make([]*string, len(ds))
	for i, d := range ds {
		within[i], delays[i] = d.Handler.Limits.AnswerWithin, d.Outcome.Delay
		if next[i], declined[i] = d.Handler.Then, d.Handler.OnDeclined; next[i]+declined[i] != "" {
			traces[i] = d.StepHeaders()
		}
		if d.Noted {
			s.RemoveAttempt(b, d)
		}
	}
	if !ds[0].Handler.Outside || len(ds) > 1 { // a single external call has just been checked with IsBeingAnswered
		b.Queue(tryLockAnswersSQL, delivery.IDs(ds))
	}
	b.Queue(awaitSQL, slices.Concat([]any{s.Consumer}, args, []any{within, delays, next, traces, declined})...)
}

const answeredEarlySQL = `SELECT id, error FROM jetbox.answered_early($1, $2)`

// EarlyAnswers queues a query for the deliveries in ds whose external answer has already arrived. A final failure
// replaces the error of the call. A success finishes the delivery, unless its handler is transactional and has an attempt left. Once
// the query has run, a session that submits an answer is blocked until this transaction has ended.
func (s Store) EarlyAnswers(b *pgx.Batch, ds []*delivery.Delivery) {
	b.Queue(tryLockAnswersSQL, delivery.IDs(ds))
	var text string
	Ask(b, ds, func(d *delivery.Delivery) {
		if text != "" {
			d.Fail(verdict.Permanent(errors.New(verdict.Line(text, delivery.MaxReason))))
		} else if d.Handler.Outside || d.IsLastAttempt() {
			d.FinishWithAnswer(nil)
		}
	}, []any{&text}, answeredEarlySQL, s.Consumer, delivery.IDs(ds))
}

const earlyResultsSQL = `SELECT id, result, declined FROM jetbox.early_results($1, $2, false)`

// EarlyResults queues a query for the deliveries in ds whose handler has committed a result with jetbox.answer, and finishes
// them with that result, whatever the handler has returned. If mustLock is true, later answers are blocked until this
// transaction has ended.
func (s Store) EarlyResults(b *pgx.Batch, ds []*delivery.Delivery, mustLock bool) {
	var result *string
	var declined bool
	if mustLock {
		b.Queue(tryLockAnswersSQL, delivery.IDs(ds))
	}
	Ask(b, ds, func(d *delivery.Delivery) {
		d.FinishWithAnswer(result)
		d.SetDeclined(declined)
		d.Answered = true
	}, []any{&result, &declined}, earlyResultsSQL, s.Consumer, delivery.IDs(ds))
}

// OwnResults replaces the results of ds with the answers that their handlers have given in this transaction. It does not mark the
// deliveries as finished, because their handlers must run again if the transaction is rolled back.
func (s Store) OwnResults(b *pgx.Batch, ds []*delivery.Delivery) {
	var result *string
	var declined bool
	Ask(b, ds, func(d *delivery.Delivery) {
		d.Succeed(result)
		d.SetDeclined(declined)
	}, []any{&result, &declined}, earlyResultsSQL, s.Consumer, delivery.IDs(ds))
}

const excludeAnswersSQL = `SELECT jetbox.exclude_answers($1, $2, $3)`

// ExcludeAnswers makes the transaction fail if any delivery in ds has an answer or is being cancelled, or if Postgres may have lost its
// answer. Later answers are blocked until the transaction has ended.
func (s Store) ExcludeAnswers(b *pgx.Batch, ds []*delivery.Delivery) {
	b.Queue(excludeAnswersSQL, s.Consumer, delivery.IDs(ds), lineages(ds))
}

func lineages(ds []*delivery.Delivery) []*string {
	return delivery.Column(ds, func(d *delivery.Delivery) *string { return d.Lineage })
}

// MissedAnswer reports whether a transaction has failed because of an answer or an open cancellation that the worker had not seen.
func MissedAnswer(err error) bool { return database.Code(err) == "JB004" }

// MayHaveLostAnswer reports whether [Store.ExcludeAnswers] has detected a failover or restore of Postgres.
func MayHaveLostAnswer(err error) bool { return database.Code(err) == "JB005" }

const beingAnsweredSQL = `SELECT jetbox.is_being_answered($1)`

// IsBeingAnswered reports whether a transaction that is still open has answered or cancelled d.
func IsBeingAnswered(ctx context.Context, db database.DB, d *delivery.Delivery) (open bool, err error) {
	err = db.QueryRow(ctx, beingAnsweredSQL, d.ID()).Scan(&open)
	return open, err
}

const forgetAnswersSQL = `SELECT jetbox.forget_answers($1, $2)`

// ForgetAnswers removes the early answers that determined the outcomes of the given messages.
func (s Store) ForgetAnswers(b *pgx.Batch, done, dead []*delivery.Delivery) {
	ds := slices.Concat(
		delivery.Those(done, func(d *delivery.Delivery) bool { return d.Answered || d.SelfAnswers }),
		delivery.Those(dead, func(d *delivery.Delivery) bool { return d.HasFinalAnswer && !d.Answered }))
	if len(ds) > 0 {
		b.Queue(forgetAnswersSQL, s.Consumer, delivery.IDs(ds))
	}
}
