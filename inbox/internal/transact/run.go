package transact

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/isolation"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database"
)

// maxSavepoints is the number of subtransactions that Postgres caches per session. Exceeding it slows down the whole
// server.
const maxSavepoints = 64

// Run calls the handlers for ds. It stops early if at least one message has finished and the function "enough" returns
// true, and then leaves the remaining messages unstarted. After an error, t cannot be committed.
func (t *Transaction) Run(ctx context.Context, ds []*delivery.Delivery, enough func() bool) (err error) {
	if t.Mode == Together && len(ds) == 1 { // a single message gains nothing from running without savepoints
		t.Mode, t.fresh = WithSavepoints, false
	}
	t.shared = t.shared || len(ds) > 1 // successors may have been prefetched
	calls := plan(ds, t.Mode)
	for len(calls) > 0 && err == nil && (!t.progressed || t.hasRoomFor(calls[0][0].Handler) && !enough()) {
		var again [][]*delivery.Delivery
		again, err = t.call(ctx, t.admit(calls[0]))
		if calls = calls[1:]; len(again) > 0 {
			calls = slices.Concat(again, calls)
		}
	}
	if err == nil && t.shared && t.mayDefer {
		err = t.fireShared(ctx)
	}
	if err == nil || t.Mode > Together {
		rest := slices.Concat(calls...)
		t.Unstarted = append(t.Unstarted, slices.DeleteFunc(rest, func(d *delivery.Delivery) bool { return d.Head != nil })...)
	}
	return err
}

// hasRoomFor reports whether h can be called in t after the handlers that have already run. A call that changes the
// session must be the last call in its transaction. If h is already known to change the session, its call must be the
// only one in the transaction.
func (t *Transaction) hasRoomFor(h *delivery.Handler) bool {
	return t.savepoints < maxSavepoints && t.changed == isolation.None && (!t.called || h.Isolation.Scope() == isolation.None)
}

// admit returns ds without the prefetched successors of messages that have failed or are blocked. It also defers and omits the
// messages that would probably wait for a lock.
func (t *Transaction) admit(ds []*delivery.Delivery) []*delivery.Delivery {
	admitted := make([]*delivery.Delivery, 0, len(ds))
	for _, d := range ds {
		switch {
		case d.Head != nil && slices.ContainsFunc(t.failed, func(f *delivery.Delivery) bool {
			return f.Position < d.Position && (d.Env.Key != "" && f.Env.Key == d.Env.Key || f.Blocked && cmp.Or(f.Head, f) == d.Head)
		}):
		case d.DeferIfLocked():
			t.finish(d)
		default:
			admitted = append(admitted, d)
		}
	}
	return admitted
}

// call runs one handler for ds, and returns the calls for the messages that still have to run.
func (t *Transaction) call(ctx context.Context, ds []*delivery.Delivery) (again [][]*delivery.Delivery, err error) {
	if len(ds) == 0 {
		return nil, nil
	}
	h := ds[0].Handler
	if why := h.Blocks(ds...); why != nil { // the circuit breaker has opened since Triage
		for _, d := range ds {
			d.Finish(nil, why)
			t.finish(d)
		}
		return nil, nil
	}
	if t.Mode > Together && !t.fresh {
		t.savepoints++
		if err := database.Exec(ctx, t.Tx, "savepoint", store.SavepointSQL); err != nil {
			return nil, err
		}
	}
	t.fresh, t.called, t.mayDefer = false, true, t.mayDefer || h.Isolation.MayDefer()
	began := time.Now()
	results, err := t.runHandler(ctx, ds)
	if err == nil {
		h.Speed.Learn(len(results), time.Since(began))
		err = intact(t.Tx)
	}
	if scope := h.Isolation.Scope(); err == nil || scope == isolation.Session { // a failed call is rolled back, except for its advisory locks
		t.changed = max(t.changed, scope)
	}
	if err != nil {
		return t.undoCall(ctx, ds, err, time.Since(began))
	}
	for i, result := range results {
		// Clear any failure left over from a transaction that was rolled back.
		ds[i].Result, ds[i].Failure, ds[i].Called = result, nil, true
		t.finish(ds[i])
	}
	return nonEmpty(ds[len(results):]), nil
}

// undoCall rolls back a call that has failed with err, if t has savepoints, and returns the calls to make instead. If it is known
// which message failed, all the other messages run again. Otherwise each message runs again in a separate call.
func (t *Transaction) undoCall(ctx context.Context, ds []*delivery.Delivery, err error, took time.Duration) ([][]*delivery.Delivery, error) {
	i := 0
	culprit, known := errors.AsType[*verdict.Culprit](err)
	if known {
		i = culprit.Index
	}
	ds[i].Handler.Isolation.NoteFailure(err)
	for n, d := range ds {
		d.Called, d.CallFailed = d.Called || n <= i, true
	}
	blocked := errors.Is(err, errBlocked)
	if blocked {
		ds[i].Blocked = known || len(ds) == 1
		ds[i].Handler.Judge.LockWaits.Waited(took)
	} else {
		ds[i].Handler.Judge.LockWaits.Failed(ds[i].KeyOrID(), err, took)
		err = ds[i].Handler.Judge.Interpret(err, ds[i].HasFailedBefore(), delivery.KeyOf(ds))
	}
	if t.Mode == Together || !t.holds(err) {
		return nil, err
	}
	if err := database.Exec(ctx, t.Tx, "undo", store.UndoSQL); err != nil {
		return nil, err
	}
	t.fresh = true
	if !known && len(ds) > 1 {
		return slices.Collect(slices.Chunk(ds, 1)), nil
	}
	if blocked {
		t.failed = append(t.failed, ds[i]) // its successors must not run
	} else {
		ds[i].Failure = ds[i].Blame(err)
		t.finish(ds[i])
	}
	return nonEmpty(ds[:i], ds[i+1:]), nil
}

func nonEmpty(calls ...[]*delivery.Delivery) [][]*delivery.Delivery {
	return slices.DeleteFunc(calls, func(ds []*delivery.Delivery) bool { return len(ds) == 0 })
}

// holds reports whether the transaction can continue from its last savepoint after err.
func (t *Transaction) holds(err error) bool {
	conn := t.Tx.Conn().PgConn()
	return !verdict.BreaksTransaction(err) && !conn.IsClosed() && !conn.IsBusy() && conn.TxStatus() != 'I'
}

var (
	errTxEnded = errors.New("the handler committed or rolled back the worker's transaction, so its effects may have been committed " +
		"without the message being marked as processed")
	errTxBusy = errors.New("the handler returned success but left query results open: read or close all rows")
	errTxLeft = errors.New("the handler returned success although a failed statement had aborted its transaction")
)

// intact returns an error if a handler has left tx in an unusable state.
func intact(tx pgx.Tx) error {
	switch conn := tx.Conn().PgConn(); {
	case conn.TxStatus() == 'I':
		return verdict.Permanent(errTxEnded)
	case conn.TxStatus() == 'E':
		return errTxLeft
	case conn.IsBusy():
		return errTxBusy
	}
	return nil
}

// plan groups ds into as few calls as possible, while preserving the order of each key.
func plan(ds []*delivery.Delivery, m Mode) (calls [][]*delivery.Delivery) {
	open := map[*delivery.Handler]int{} // for each handler, the index of the call that its messages may join
	latest := map[string]int{}          // for each key, the index of the last call that contains a message with that key
	for _, d := range ds {
		at, ok := open[d.Handler]
		if !ok || len(calls[at]) >= most(d.Handler, m) || (d.Env.Key != "" && at < latest[d.Env.Key]) {
			at = len(calls)
			calls = append(calls, nil)
			open[d.Handler] = at
		}
		calls[at] = append(calls[at], d)
		if d.Env.Key != "" {
			latest[d.Env.Key] = at
		}
	}
	return calls
}

// most returns the maximum number of messages in one call of h.
func most(h *delivery.Handler, m Mode) int {
	switch {
	case h.Single:
		return 1
	case m > Together && h.LookUp == nil: // a message has failed, and h cannot report which one
		return delivery.Few
	}
	return math.MaxInt
}
