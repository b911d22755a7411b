package inbox

import (
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/call"
	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database"
)

// Middleware wraps each call of a handler. It runs the handler by calling next, to which it may pass a derived context.
// next returns the handler's error. It also returns an error if the handler panics or the payload cannot be decoded.
//
// Middleware may replace the error, for example with [Permanent], but cannot suppress it: if the middleware returns
// nil, the handler's error still applies. If the middleware returns nil without calling next, the messages succeed
// without a result.
type Middleware func(ctx context.Context, c Call, next func(context.Context) error) error

// Call describes one call of a handler.
type Call struct {
	// Messages contains exactly one message in WorkerConfig.Middleware, and one or more in WorkerConfig.BatchMiddleware. The payloads
	// are not decoded.
	Messages []Message[[]byte]
	// Tx is the transaction in which the handler runs. It is nil for [On].
	Tx pgx.Tx
}

// wrap adds the middleware to h. Middleware that was not written for batches must see one job per call, so h then gets no batches.
func (c WorkerConfig) wrap(h *delivery.Handler) {
	list := c.Middleware
	if h.TakesBatches = h.TakesBatches && (len(list) == 0 || c.BatchMiddleware != nil); h.TakesBatches {
		list = c.BatchMiddleware
	}
	if len(list) == 0 {
		return
	}
	if lookUp := h.LookUp; lookUp != nil {
		h.LookUp = func(ctx context.Context, db database.DB) (delivery.CallFunc, error) {
			inner, err := lookUp(ctx, db)
			return chain(list, inner, h.Outside), err
		}
	} else {
		h.Call = chain(list, h.Call, h.Outside)
	}
}

// errStoppedEarly makes the worker roll back a call and run its messages in separate calls.
var errStoppedEarly = errors.New("a slow SQL function stopped before the end of a batch that its middleware had already received")

// chain wraps handle in all middleware. A slow SQL function stops before the end of its batch. Such a call cannot be committed,
// because the middleware may have changed the database for the remaining messages too.
func chain(list []Middleware, handle delivery.CallFunc, outside bool) delivery.CallFunc {
	for _, m := range slices.Backward(list) {
		handle = m.wrap(handle, outside)
	}
	return func(ctx context.Context, tx pgx.Tx, ds []*delivery.Delivery) ([]*string, error) {
		results, err := handle(ctx, tx, ds)
		if err == nil && len(results) < len(ds) {
			return nil, errStoppedEarly
		}
		return results, err
	}
}

func (m Middleware) wrap(inner delivery.CallFunc, outside bool) delivery.CallFunc {
	return func(ctx context.Context, tx pgx.Tx, ds []*delivery.Delivery) ([]*string, error) {
		c := Call{Messages: delivery.Column(ds, rawMessage)}
		if !outside {
			lent := lend(tx)
			defer lent.end()
			c.Tx = lent
		}
		results := make([]*string, len(ds))
		var failure error
		err := m(ctx, c, func(ctx context.Context) (err error) {
			defer func() {
				if v := recover(); v != nil {
					err = call.PanicError(v)
				}
				failure = err
			}()
			results, err = inner(ctx, tx, ds)
			return err
		})
		if err == nil {
			return results, failure
		}
		if culprit, ok := errors.AsType[*verdict.Culprit](failure); ok && !errors.Is(err, failure) {
			err = verdict.BlameOne(culprit.Index, err)
		}
		return nil, err
	}
}

func rawMessage(d *delivery.Delivery) Message[[]byte] {
	m, _ := newMessage[[]byte](d) // bytes need no decoding, so this cannot fail
	return m
}
