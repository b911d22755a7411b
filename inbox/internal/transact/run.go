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
)

// Run calls the handlers for ds. It stops early if at least one message has finished and the function "enough" returns
// true, and then leaves the remaining messages unstarted. After an error, t cannot be committed.
func (t *Transaction) Run(ctx context.Context, ds []*delivery.Delivery, enough func() bool) (err error) {
	defer t.leavePending()
	t.shared, t.pending = t.shared || len(ds) > 1, plan(ds) // successors may have been prefetched
	for len(t.pending) > 0 && (!t.progressed || t.hasRoomFor(t.pending[0][0].Handler) && !enough()) {
		next := t.admit(t.pending[0])
		t.pending = t.pending[1:]
		if err := t.call(ctx, next); err != nil {
			return err
		}
	}
	if t.shared && t.mayDefer {
		return t.fireShared(ctx)
	}
	return nil
}

// hasRoomFor reports whether h can be called in t after the handlers that have already run. A call that changes the
// session must be the last call in its transaction. If h is already known to change the session, its call must be the
// only one in the transaction.
func (t *Transaction) hasRoomFor(h *delivery.Handler) bool {
	return !t.full && t.savepoints+1 < delivery.MaxSavepoints && t.changed == isolation.None && (!t.called || h.Isolation.Scope() == isolation.None)
}

// admit returns ds without the prefetched successors of messages that have failed or are blocked. It also finishes and omits the
// messages that have expired, or would probably wait for a lock.
func (t *Transaction) admit(ds []*delivery.Delivery) []*delivery.Delivery {
	admitted := make([]*delivery.Delivery, 0, len(ds))
	for _, d := range ds {
		switch {
		case d.Head != nil && slices.ContainsFunc(t.failed, func(f *delivery.Delivery) bool {
			return f.Position < d.Position && (d.Env.Key != "" && f.Env.Key == d.Env.Key || f.IsIsolated() && cmp.Or(f.Head, f) == d.Head)
		}):
		case d.ExpireIfLate(), d.DeferIfLocked():
			t.finish(d)
		default:
			admitted = append(admitted, d)
		}
	}
	return admitted
}

// call runs one handler for ds. If some of them still have to run afterwards, it adds calls for them to t.pending.
func (t *Transaction) call(ctx context.Context, ds []*delivery.Delivery) error {
	if len(ds) == 0 {
		return nil
	}
	h := ds[0].Handler
	if why := h.Blocks(ds...); why != nil { // the circuit breaker has opened since Triage
		for _, d := range ds {
			d.Finish(nil, why)
			t.finish(d)
		}
		return nil
	}
	tx := &savepointTx{Tx: t.Tx, ctx: ctx, isSet: t.fresh}
	if t.latest = tx; h.IsGoTx() {
		tx.goMessage = ds[0]
	} else if err := tx.set(ctx); err != nil { // one round trip for many messages is cheap
		return err
	}
	t.called, t.mayDefer = true, t.mayDefer || h.Isolation.MayDefer()
	began := time.Now()
	results, err := t.runHandler(ctx, tx, ds)
	if errors.Is(err, verdict.ErrAbandoned) { // the handler may still be using tx
		return t.blame(ds, err)
	}
	if t.splitErr != nil {
		return t.splitErr
	}
	t.fresh, t.savepoints = false, t.savepoints+tx.savepoints
	if err == nil {
		h.Speed.Learn(len(results), time.Since(began))
		err = intact(t.Tx)
	}
	if scope := h.Isolation.Scope(); err == nil || scope == isolation.Session { // a failed call is rolled back, except for its advisory locks
		t.changed = max(t.changed, scope)
	}
	if err != nil {
		return t.undoCall(ctx, tx, ds, err, time.Since(began))
	}
	t.hasEffects = true
	for i, result := range results {
		ds[i].Succeed(result) // this clears any failure left over from a transaction that was rolled back
		ds[i].Called = true
		t.finish(ds[i])
	}
	t.callNext(ds[len(results):])
	return nil
}

// callNext inserts calls before the pending ones.
func (t *Transaction) callNext(calls ...[]*delivery.Delivery) {
	t.pending = slices.Insert(t.pending, 0, slices.DeleteFunc(calls, func(ds []*delivery.Delivery) bool { return len(ds) == 0 })...)
}

// blame sets t.Culprit after a call for ds has broken the transaction, and returns err.
func (t *Transaction) blame(ds []*delivery.Delivery, err error) error {
	if len(ds) == 1 && !errors.Is(err, errInterrupted) && !errors.Is(err, verdict.ErrCancelled) {
		t.Culprit = ds[0]
	}
	return err
}

// undoCall rolls back a call that has failed with err. If it is known which message has failed, the other messages of the call run
// again. Otherwise all of them run again in smaller calls.
func (t *Transaction) undoCall(ctx context.Context, tx *savepointTx, ds []*delivery.Delivery, err error, took time.Duration) error {
	i, known := 0, len(ds) == 1
	if culprit, ok := errors.AsType[*verdict.Culprit](err); ok {
		i, known = culprit.Index, true
	}
	d, judge := ds[i], ds[i].Handler.Judge
	d.Handler.Isolation.NoteFailure(err)
	for _, d := range ds[:i+1] {
		d.Called = true
	}
	switch {
	case errors.Is(err, errBlocked):
		judge.LockWaits.Waited(took)
	case errors.Is(err, errSlow):
		d.Handler.Speed.Learn(1, took)
	default:
		judge.LockWaits.Failed(d.KeyOrID(), err, took)
		err = judge.Interpret(err, d.HasFailedBefore(), delivery.KeyOf(ds))
	}
	// The message must run in its own transaction to find out whether it caused the error, or an outage did.
	unclear := verdict.BreaksTransaction(err)
	if unclear && !t.shared || !tx.canUndo() {
		return t.blame(ds, err)
	}
	if err := tx.undo(ctx); err != nil {
		return err
	}
	t.fresh, t.full = tx.isSet, unclear
	switch {
	case unclear && !known:
		t.isolate(ds...)
	case !known:
		size := 1
		if len(ds) > delivery.Few {
			size = delivery.Few
		}
		for _, d := range ds {
			d.CallSize = size
		}
		t.callNext(plan(ds)...)
	case unclear, errors.Is(err, errInterrupted):
		progressed := t.progressed || unclear || i == 0 // otherwise the messages before d have to run first
		t.isolate(d)
		t.progressed = progressed
		t.callNext(aroundFailure(ds, i)...)
	default:
		d.Fail(d.Blame(err))
		t.finish(d)
		t.callNext(aroundFailure(ds, i)...)
	}
	return nil
}

// aroundFailure returns the calls for the other messages of a call in which ds[i] has failed. The calls for the later messages start
// small and double in size, so that a handler which fails for every message does not receive all remaining messages again after each failure.
func aroundFailure(ds []*delivery.Delivery, i int) [][]*delivery.Delivery {
	calls := [][]*delivery.Delivery{ds[:i]}
	for rest, size := ds[i+1:], 2*i+1; len(rest) > 0; size *= 2 {
		n := min(size, len(rest))
		for _, d := range rest[:n] {
			d.CallSize = n // in case it has to wait for the next transaction
		}
		calls, rest = append(calls, rest[:n]), rest[n:]
	}
	return calls
}

// isolate sets each of ds aside to run in a transaction of its own. Their prefetched successors must not run in t.
func (t *Transaction) isolate(ds ...*delivery.Delivery) {
	t.progressed, t.failed = true, append(t.failed, ds...)
	for _, d := range ds {
		if d.Isolate(); d.Head == nil {
			t.Unstarted = append(t.Unstarted, d)
		}
	}
}

// RetryAlone gives each of ds a transaction of its own, after their shared transaction has failed with err.
func RetryAlone(ds []*delivery.Delivery, err error) {
	for _, d := range ds {
		d.Isolate()
		d.Called = d.Called && store.MissedAnswer(err) // if its handler was called, the message is checked for an answer again
	}
}

var (
	errTxEnded = errors.New("the handler committed or rolled back the worker's transaction, so its effects may have been committed " +
		"without the job being marked as processed")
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
func plan(ds []*delivery.Delivery) (calls [][]*delivery.Delivery) {
	type group struct {
		handler *delivery.Handler
		size    int
	}
	open := map[group]int{}    // for each group, the index of the call that its messages may join
	latest := map[string]int{} // for each key, the index of the last call that contains a message with that key
	for _, d := range ds {
		g := group{d.Handler, callSize(d)}
		at, ok := open[g]
		if !ok || len(calls[at]) >= g.size || (d.Env.Key != "" && at < latest[d.Env.Key]) {
			at = len(calls)
			calls = append(calls, nil)
			open[g] = at
		}
		calls[at] = append(calls[at], d)
		if d.Env.Key != "" {
			latest[d.Env.Key] = at
		}
	}
	return calls
}

// callSize returns the maximum number of messages in the call for d.
func callSize(d *delivery.Delivery) int {
	switch {
	case d.Handler.Single:
		return 1
	case d.CallSize > 0:
		return d.CallSize
	case d.HasFailedBefore() && d.Handler.LookUp == nil: // d may fail again, and its handler cannot report which message has failed
		return delivery.Few
	}
	return math.MaxInt
}
