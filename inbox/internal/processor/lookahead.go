package processor

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/inbox/internal/transact"
	"github.com/jetboxhq/jetbox/internal/wait"
)

const (
	aheadEvery = 50 * time.Millisecond
	aheadValid = 2 * aheadEvery // how long after its check a message may start without another check
	minAhead   = 4              // a smaller batch would not save queries
)

// lookahead holds the histories that have been loaded for waiting messages.
type lookahead struct {
	needed chan struct{} // signaled at the start of each message that is eligible for the lookahead

	mu       sync.Mutex
	starts   int                                       // the number of eligible messages that have started since the last load
	copies   map[*delivery.Delivery]*delivery.Delivery // for each waiting delivery, a copy with its history
	loadedAt time.Time
}

// LookAhead checks waiting messages in batches until c.Open is done, so that they can start without a query of their own. The size of
// a batch is at most 1.5 times the number of messages that have started since the previous batch.
func (c *Caller) LookAhead(ctx context.Context) {
	for l := &c.ahead; ; {
		select {
		case <-l.needed:
		case <-c.Open.Done():
		}
		if !wait.Sleep(c.Open, aheadEvery) {
			return
		}
		l.mu.Lock()
		copies, began := c.Queue.Upcoming(l.starts*3/2), time.Now()
		l.starts = 0
		l.mu.Unlock()
		load := func(b *pgx.Batch) { c.Inbox.LoadAhead(b, slices.Collect(maps.Values(copies))) }
		if len(copies) < minAhead {
			copies = nil
		} else if err := transact.PipelineWith(c.Open, c.Postgres.Pool, "", load); err != nil {
			c.Log.LogAttrs(ctx, slog.LevelDebug, "could not check the waiting jobs in advance, so each will be checked when it starts", slog.Any("error", err))
			copies = nil
		}
		l.mu.Lock()
		l.copies, l.loadedAt = copies, began
		l.mu.Unlock()
	}
}

// apply copies the preloaded history to d if a recent check found d ready for its first attempt. It reports whether it did so.
func (l *lookahead) apply(d *delivery.Delivery) bool {
	if !d.MayBeCheckedAhead() {
		return false
	}
	wait.Signal(l.needed)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.starts++
	found := l.copies[d]
	delete(l.copies, d)
	if found == nil || !found.RunsOutside() || found.OnRecord() || time.Since(l.loadedAt) > aheadValid {
		return false
	}
	store.AdoptHistory(d, found)
	return true
}
