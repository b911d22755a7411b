package transact

import (
	"context"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
)

// Split commits the finished messages by calling commit, and begins a new transaction on the same connection for the running call. It
// returns the messages that have been committed. It may only be called from OnSlowCall.
//
// Split does nothing unless the call is a Go handler's and has not used the transaction yet, because the call's statements can be
// neither committed nor moved. The handler cannot tell the difference: if it sends a statement meanwhile, that statement waits.
func (t *Transaction) Split(ctx context.Context, inbox store.Store, commit func() error) (committed []*delivery.Delivery) {
	c := t.latest
	// A prefetched successor must commit with the message whose turn it uses. A handler that answers its own job relies on a lock in t.
	if c.goMessage == nil || len(t.Finished) == 0 || c.goMessage.Head != nil || c.goMessage.SelfAnswers {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.used {
		return nil
	}
	ctx, done := t.postgres.Interruptible(ctx)
	defer done()
	var err error
	if t.mayDefer {
		err = t.fireShared(ctx)
	}
	if err == nil {
		err = commit()
	}
	if err == nil {
		committed, t.Finished, t.failed, t.hasEffects = t.Finished, nil, nil, false
		err = t.begin(ctx, inbox, []*delivery.Delivery{new(*c.goMessage)}, false) // only to lock its turn again, so the copy's state is not needed
	}
	if err != nil {
		t.splitErr = err
		_ = t.Tx.Conn().Close(ctx) // the handler's statements must not run outside of a transaction; they fail even if Close does
	}
	return committed
}
