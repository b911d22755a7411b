package inbox

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/inbox/internal/transact"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
)

// Verdict is how an attempt at a message ends.
type Verdict string

// The verdicts.
const (
	Done      Verdict = "done"      // effects, ID and result are in the transaction
	Duplicate Verdict = "duplicate" // the handler was not called: the inbox has the ID
	Retry     Verdict = "retry"     // another attempt would follow
	Dead      Verdict = "dead"      // a dead letter would be written
	Awaited   Verdict = "awaited"   // effects are in the transaction, and the message waits there for jetbox.answer
	Expired   Verdict = "expired"   // the handler was not called, because the job's expiry time had passed
)

// Outcome is the result of running a message in a test.
type Outcome struct {
	Verdict  Verdict
	Attempt  int             // the number of the last attempt, from 1
	Result   json.RawMessage // of Done; nil for none
	Declined bool            // of Done: the answer is a no
	Err      error           // of Retry and Dead
	After    time.Duration   // of Retry, if the handler asked for a delay
}

// Try makes one attempt at m in tx, as a worker of consumer would. It writes no dead letter, and it undoes a failed attempt, so
// that tx remains usable.
//
// Deprecated: use package jetboxtest, or inboxtest.Run for a single attempt.
func Try(ctx context.Context, tx pgx.Tx, consumer string, h Handler, m *nats.Msg, attempt int) (Outcome, error) {
	cfg := WorkerConfig{}.withDefaults(nil)
	spec := cfg.ready([]Handler{h}, cfg.Logger)[0]
	if err := spec.Resolve(ctx, tx); err != nil {
		return Outcome{}, fmt.Errorf("inbox: try: %w", err)
	}
	d := delivery.Local(m, consumer)
	(&delivery.Admission{Handlers: []*delivery.Handler{spec}}).Admit(d)
	store.AssumeAttempt(d, attempt)
	inbox, ds := store.Store{Consumer: consumer}, []*delivery.Delivery{d}
	var b pgx.Batch
	inbox.Load(&b, ds)
	b.Queue(store.SavepointSQL)
	if err := tx.SendBatch(ctx, &b).Close(); err != nil {
		return Outcome{}, fmt.Errorf("inbox: try: check the inbox: %w", err)
	}
	if err := transact.RunIn(ctx, tx, d); err != nil {
		return Outcome{}, fmt.Errorf("inbox: try: %w", err)
	}
	var done, awaited []*delivery.Delivery
	switch d.Conclude(); d.Outcome.Kind {
	case delivery.Succeeded, delivery.Declined, delivery.Expired:
		done = ds
	case delivery.Awaiting:
		awaited = ds
	default: // there is nothing to record
	}
	var last pgx.Batch
	inbox.Record(&last, done)
	inbox.Await(&last, awaited)
	inbox.TakeSteps(&last, done, nil, nil)
	if err := tx.SendBatch(ctx, &last).Close(); err != nil {
		return Outcome{}, fmt.Errorf("inbox: try: record the outcome: %w", err)
	}
	return outcomeOf(d), nil
}

func outcomeOf(d *delivery.Delivery) Outcome {
	o := Outcome{Attempt: d.LatestAttempt(), Err: d.Failure}
	switch d.Outcome.Kind {
	case delivery.Duplicate, delivery.AlreadyDead:
		o = Outcome{Verdict: Duplicate}
	case delivery.Awaiting:
		o.Verdict = Awaited
	case delivery.Expired:
		o.Verdict = Expired
	case delivery.Dead:
		o.Verdict = Dead
	case delivery.Snoozed:
		o.Verdict, o.After = Retry, d.Outcome.Delay
	case delivery.Retry, delivery.Deferred:
		o.Verdict = Retry
		if e, ok := errors.AsType[*verdict.RetryError](d.Failure); ok {
			o.After = e.After
		} else if e, ok := errors.AsType[*verdict.BusyError](d.Failure); ok {
			o.After = e.After
		}
	default:
		o.Verdict, o.Declined = Done, d.Declined
		if d.Result != nil {
			o.Result = json.RawMessage(*d.Result)
		}
	}
	return o
}
