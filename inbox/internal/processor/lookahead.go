package processor

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/inbox/internal/transact"
	"github.com/jetboxhq/jetbox/internal/wait"
)

const (
	aheadEvery = 50 * time.Millisecond
	minAhead   = 4 // a smaller batch would not save queries
)

// lookahead holds the results of checking waiting jobs ahead.
type lookahead struct {
	mu      sync.Mutex
	needed  chan struct{} // signaled at the start of each job that is eligible for the lookahead
	starts  int           // the number of eligible jobs that have started since the last check began
	current *check
	next    *check // the check whose query is running, if any
}

// check is one batch of jobs that are checked ahead.
type check struct {
	began  time.Time
	copies map[*delivery.Delivery]*delivery.Delivery // for each waiting delivery, a copy with its history
	ended  map[uuid.UUID]bool                        // the jobs that this worker has finished since, whose duplicates need a new check
}

// LookAhead checks waiting jobs in batches until p.Open is done, so that they can start without a query of their own. The size of
// a batch is at most twice the number of jobs that have started since the previous batch.
func (p *Processor) LookAhead(ctx context.Context) {
	l, needed := &p.ahead, make(chan struct{}, 1)
	l.mu.Lock()
	l.needed = needed
	l.mu.Unlock()
	for pause := aheadEvery; ; {
		select {
		case <-needed:
		case <-p.Open.Done():
		}
		if !wait.Sleep(p.Open, pause) {
			return
		}
		l.mu.Lock()
		c := &check{began: time.Now(), copies: p.Queue.Upcoming(2 * l.starts), ended: map[uuid.UUID]bool{}}
		l.starts, l.next = 0, c
		l.mu.Unlock()
		if len(c.copies) < minAhead {
			c = nil
		} else if err := p.checkAhead(c.copies); err != nil {
			p.Log.LogAttrs(ctx, slog.LevelDebug, "could not check the waiting jobs in advance, so each will be checked when it starts", slog.Any("error", err))
			c = nil
		}
		l.mu.Lock()
		pause = max(aheadEvery-time.Since(l.next.began), aheadEvery/2)
		l.current, l.next = c, nil
		l.mu.Unlock()
	}
}

// checkAhead deletes the copies whose jobs must not be checked ahead, and checks the remaining ones.
func (p *Processor) checkAhead(copies map[*delivery.Delivery]*delivery.Delivery) error {
	var permit store.Permit
	err := transact.PipelineWith(p.Open, p.Postgres.Pool, "", permit.Ask)
	maps.DeleteFunc(copies, func(_, loaded *delivery.Delivery) bool { return !permit.Covers(loaded) })
	if err != nil || len(copies) == 0 {
		return err
	}
	return transact.PipelineWith(p.Open, p.Postgres.Pool, "", func(b *pgx.Batch) { p.Inbox.LoadAhead(b, slices.Collect(maps.Values(copies))) })
}

// apply copies the result of a recent check to d if that check found d ready for its first attempt. It returns false if d needs
// a check of its own.
func (l *lookahead) apply(d *delivery.Delivery) bool {
	if !d.MayBeCheckedAhead() {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	wait.Signal(l.needed)
	l.starts++
	c := l.current
	if c == nil || c.ended[d.Env.ID] || time.Since(c.began) > delivery.CheckValid {
		return false
	}
	found := c.copies[d]
	delete(c.copies, d)
	if found == nil || found.Finished || found.State != delivery.New {
		return false
	}
	store.AdoptHistory(d, found)
	d.NoteCheck(c.began)
	return true
}

// forget is called when the outcomes of ds have been recorded, which makes the checks of the jobs' other deliveries outdated.
func (l *lookahead) forget(ds []*delivery.Delivery) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range []*check{l.current, l.next} {
		if c != nil && (c == l.next || time.Since(c.began) <= delivery.CheckValid) {
			for _, d := range ds {
				c.ended[d.Env.ID] = true
			}
		}
	}
}
