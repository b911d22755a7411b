package call

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/cause"
)

var (
	errGoexit     = errors.New("handler called runtime.Goexit")
	errNotStarted = errors.New("the worker is no longer starting handler calls")
)

type outcome struct {
	results []*string
	err     error
}

// After is a hook that runs after a handler has succeeded. It shares the handler's timeout, and its error fails the call.
type After func(context.Context, pgx.Tx) error

// Run calls the handler of ds in tx. The argument "after" may be nil.
func (c *Calls) Run(ctx context.Context, tx pgx.Tx, ds []*delivery.Delivery, after After) ([]*string, error) {
	call, results, err := c.run(ctx, context.Background(), tx, ds, after)
	call.unlist()
	return results, err
}

// RunOutside calls the handler of d outside of a transaction, and marks d as finished. If the context "open" is already
// cancelled, the handler is not called, and d stays unfinished.
//
// The call stays in the list of running calls until the caller calls unlist, which it must do after trying to commit
// the outcome. Until the outcome is committed, only this list prevents another delivery of the message from calling the
// handler again.
func (c *Calls) RunOutside(ctx, open context.Context, d *delivery.Delivery) (unlist func()) {
	call, results, err := c.run(ctx, open, nil, []*delivery.Delivery{d}, nil)
	switch {
	case errors.Is(err, errNotStarted):
	case err != nil:
		call.failed.Store(true)
		d.Finish(nil, d.Blame(d.Handler.Judge.Interpret(err, d.HasFailedBefore(), d.Env.Key)))
	default:
		d.Finish(results[0], nil)
	}
	return call.unlist
}

// run registers a call and runs the handler in its own goroutine. That way, a panic or Goexit becomes an error, and a
// handler that ignores its context can be abandoned, since Go cannot stop it.
func (c *Calls) run(ctx, open context.Context, tx pgx.Tx, ds []*delivery.Delivery, after After) (call *Call, _ []*string, err error) {
	h := ds[0].Handler
	limit := h.Limits.Timeout
	ctx, cancel := context.WithTimeoutCause(delivery.Traced(ctx, ds), limit, verdict.ErrTimeout)
	defer cancel()
	// Pass copies, because an abandoned handler may still read the deliveries while the worker retries them.
	copies, own := make([]delivery.Delivery, len(ds)), make([]*delivery.Delivery, len(ds))
	for i, d := range ds {
		copies[i], own[i] = *d, &copies[i]
		copies[i].Declined = false
	}
	call = c.begin(own, tx, cancel)
	defer func() { call.ended.Store(new(time.Now())) }()
	// Check for cancellation only after the call has been registered, so that Expose sees every call that starts.
	if open.Err() != nil {
		return call, nil, errNotStarted
	}
	defer func() {
		err = call.end(err)
		if len(ds) == 1 { // with several messages, the log and cursor cannot be attributed to one of them
			ds[0].Log, ds[0].StoppedAt = call.Log.text(), call.Cursor()
		}
	}()
	ended := make(chan outcome, 1)
	go func() {
		o := outcome{err: errGoexit}
		defer func() {
			if v := recover(); v != nil {
				o = outcome{err: PanicError(v)}
			}
			ended <- o
		}()
		ctx := context.WithValue(ctx, key{}, call)
		if len(own) == 1 {
			ctx = cause.With(ctx, own[0].Env.ID)
		}
		results, err := h.Call(ctx, tx, own)
		if err == nil && after != nil {
			err = after(ctx, tx)
		}
		if err != nil {
			_ = err.Error() // if the Error method panics, recover from it in this goroutine
		}
		o = outcome{results, err}
	}()
	var o outcome
	select {
	case o = <-ended:
	case <-ctx.Done():
		select {
		case o = <-ended:
		case <-time.After(h.Limits.Grace + min(limit+h.Limits.Grace, 2*time.Second)):
			c.stuck.Add(1)
			go func() {
				<-ended
				c.stuck.Add(-1)
			}()
			return call, nil, fmt.Errorf("%w: %w", verdict.ErrTimeout, verdict.ErrAbandoned)
		}
	}
	for i, d := range ds {
		d.Declined = o.err == nil && copies[i].Declined
	}
	if o.err != nil && errors.Is(context.Cause(ctx), verdict.ErrTimeout) {
		which := ""
		if h.Limits.AnswerWithin > limit {
			which = " (the call itself is limited by the worker's handler_timeout; the handler's timeout limits only the wait for its answer)"
		}
		o.err = fmt.Errorf("%w after %v%s: %w", verdict.ErrTimeout, limit, which, o.err)
	}
	return call, o.results, o.err
}

// PanicError returns the error for a recovered panic, with the top of its stack.
func PanicError(v any) error {
	stack := debug.Stack()
	return fmt.Errorf("handler panicked: %v\n%s", v, stack[:min(len(stack), 4096)]) // the top of the stack shows where the panic occurred
}
