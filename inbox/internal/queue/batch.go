package queue

import (
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

const (
	// slowGoTx is the average duration above which a Go handler's message is not batched with other messages. Such a handler gains nothing from
	// sharing a transaction, and the worker cannot interrupt it in order to commit the messages before it.
	slowGoTx = 50 * time.Millisecond
	// goTxWork limits the estimated work in a batch that a Go handler's message may join.
	goTxWork = 250 * time.Millisecond
)

// batch is a batch that is being filled.
type batch struct {
	limit int
	ds    []*delivery.Delivery
	bytes int
	work  time.Duration // the estimated duration of the handlers
	goTx  int           // the number of messages that need a savepoint of their own
	alone bool          // the first message needs a transaction of its own
}

func (b *batch) hasRoomFor(d *delivery.Delivery) bool {
	switch {
	case len(b.ds) == 0:
		return true
	case b.alone, d.IsIsolated(), len(b.ds) >= b.limit, b.bytes >= 4<<20, b.work >= soon:
		return false
	}
	return !callsGoTx(d) || b.goTx < delivery.MaxSavepoints && duration(d) <= slowGoTx && b.work < goTxWork
}

func (b *batch) add(d *delivery.Delivery) {
	if b.limit > 1 {
		b.alone = len(b.ds) == 0 && runsAlone(d)
	}
	if callsGoTx(d) {
		b.goTx++
	}
	b.ds, b.bytes, b.work = append(b.ds, d), b.bytes+len(d.Msg.Data()), b.work+duration(d)
}

// runsAlone reports whether d will probably not share its transaction.
func runsAlone(d *delivery.Delivery) bool {
	return d.IsIsolated() || isCalled(d) && d.Handler.NeedsOwnTransaction()
}

// callsGoTx reports whether d will probably be passed to a Go handler in the batch's transaction. No other message with its key may
// run in that transaction.
func callsGoTx(d *delivery.Delivery) bool { return d.Handler.IsGoTx() && isCalled(d) }

// isCalled reports whether d's handler will probably be called in the batch's transaction. Other messages are cheap, so any number of
// them can share a batch.
func isCalled(d *delivery.Delivery) bool {
	h := d.Handler
	return h != nil && !h.Outside && !h.Skips.Prevail() && !h.Judge.IsBlocked(d.Env.Key) && h.Judge.LockWaits.Defers(d.KeyOrID, true) == nil
}
