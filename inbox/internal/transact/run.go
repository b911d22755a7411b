package transact

import (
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

// maxSavepoints is how many subtransactions of a session Postgres keeps at hand. More make the whole server slower.
const maxSavepoints = 64

// Run calls handlers for ds. Once something has ended, and enough returns true, the rest waits. An error has ended t.
func (t *Transaction) Run(ctx context.Context, ds []*delivery.Delivery, enough func() bool) (err error) {
	if t.Mode == Together && len(ds) == 1 { // it has no others to run with
		t.Mode, t.fresh = WithSavepoints, false
	}
	calls := plan(ds, t.Mode)
	for len(calls) > 0 && err == nil && (!t.progressed || t.hasRoomFor(calls[0][0].Handler) && !enough()) {
		var again [][]*delivery.Delivery
		again, err = t.call(ctx, t.notBehind(calls[0]))
		if calls = calls[1:]; len(again) > 0 {
			calls = slices.Concat(again, calls)
		}
	}
	if err == nil || t.Mode > Together {
		rest := slices.Concat(calls...)
		t.Unstarted = append(t.Unstarted, slices.DeleteFunc(rest, func(d *delivery.Delivery) bool { return d.Head != nil })...)
	}
	return err
}

// hasRoomFor reports whether h can be called after the earlier calls of t. A call that changes the session is always the last
// one in its transaction, and is also the first one if the change is known in advance.
func (t *Transaction) hasRoomFor(h *delivery.Handler) bool {
	return t.savepoints < maxSavepoints && t.changed == isolation.None && (!t.called || h.Isolation.Scope() == isolation.None)
}

// notBehind returns ds without those that were taken along behind a message that has failed.
func (t *Transaction) notBehind(ds []*delivery.Delivery) []*delivery.Delivery {
	return delivery.Those(ds, func(d *delivery.Delivery) bool {
		return d.Head == nil || d.Env.Key == "" || !slices.ContainsFunc(t.failed, func(f *delivery.Delivery) bool {
			return f.Env.Key == d.Env.Key && f.Position < d.Position
		})
	})
}

// call runs one handler for ds. With savepoints, a call that fails is undone, and its messages run again: without the
// one that failed, or each by itself if that is not known.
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
	t.fresh, t.called = false, true
	began := time.Now()
	results, err := t.calls.Run(ctx, h.Isolation.Watch(t.Tx), ds)
	if err == nil {
		h.Speed.Learn(len(ds), time.Since(began))
		err = intact(t.Tx)
	}
	if err == nil {
		t.changed = h.Isolation.Scope() // a failed call's changes are rolled back
		for i, d := range ds {
			d.Result, d.Failure = results[i], nil // it may have failed in a transaction that was rolled back
			t.finish(d)
		}
		return nil, nil
	}
	i := 0
	culprit, known := errors.AsType[*verdict.Culprit](err)
	if known {
		i = culprit.Index
	}
	err = h.Judge.Interpret(err, ds[i].HasFailedBefore())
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
	ds[i].Failure = ds[i].Blame(err)
	t.finish(ds[i])
	return slices.DeleteFunc([][]*delivery.Delivery{ds[:i], ds[i+1:]}, func(ds []*delivery.Delivery) bool { return len(ds) == 0 }), nil
}

// holds reports whether the transaction can go on from its last savepoint after err.
func (t *Transaction) holds(err error) bool {
	conn := t.Tx.Conn().PgConn()
	return !verdict.BreaksTransaction(err) && !conn.IsClosed() && !conn.IsBusy() && conn.TxStatus() != 'I'
}

var (
	errTxEnded = errors.New("the handler ended the worker's transaction itself: its effects may be committed without the message's ID")
	errTxBusy  = errors.New("the handler returned success and left rows open: read or close them")
	errTxLeft  = errors.New("the handler returned success from a transaction that had failed")
)

// intact reports what a handler did to tx that it may not do.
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

// plan orders ds into calls: as few as possible, while no message runs before an earlier one of its key.
func plan(ds []*delivery.Delivery, m Mode) (calls [][]*delivery.Delivery) {
	open := map[*delivery.Handler]int{} // the call that a handler's messages may join
	latest := map[string]int{}          // the last call with a message of the key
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

// most returns how many messages one call of h may have.
func most(h *delivery.Handler, m Mode) int {
	switch {
	case h.Single:
		return 1
	case m > Together && h.LookUp == nil: // something has failed, and h cannot say whose failure it was
		return delivery.Few
	}
	return math.MaxInt
}
