package processor

import (
	"context"
	"log/slog"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/transact"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Sweep periodically checks the messages that are waiting behind slow handlers, until p.Open is done. These messages can block
// other messages, because they fill the prefetch buffer and may hold turns. Sweep settles a message if it has been paused or
// cancelled or has a new rule, and frees its turn if it is waiting for another subject.
func (p *Processor) Sweep(ctx context.Context) {
	for interval := time.Second; wait.Sleep(p.Open, interval); {
		settled, err := p.sweep(ctx, interval)
		if err != nil && p.Open.Err() == nil {
			p.Log.LogAttrs(ctx, slog.LevelDebug, "could not check the prefetched jobs, will retry", slog.Any("error", err))
		}
		if interval = min(2*interval, time.Second); settled {
			interval = 5 * time.Millisecond // the rest of the backlog is about to arrive
		}
	}
}

// sweep checks the messages that have been waiting for at least the given time, and reports whether it has settled any.
func (p *Processor) sweep(ctx context.Context, waited time.Duration) (settled bool, err error) {
	copies := p.Queue.Delayed(waited)
	if len(copies) == 0 {
		return false, nil
	}
	err = transact.Pipeline(p.Open, p.Postgres.Pool, func(b *pgx.Batch) {
		p.Inbox.Peek(b, copies)
		p.Inbox.YieldTurns(b, p.Queue.YieldTurns())
	})
	if err != nil {
		return false, err
	}
	ids := map[uuid.UUID]bool{}
	for _, d := range copies {
		if (d.State == delivery.Done || d.State == delivery.OnHold && !d.BeingCancelled) && !p.Calls.Has(d.Env.ID, time.Now()) {
			ids[d.Env.ID] = true
		}
	}
	ds := p.Queue.Remove(ids)
	if len(ds) == 0 {
		return false, nil
	}
	ds, unstarted, err := p.process(ctx, ds) // no handler is called, so nothing returns to the queue meanwhile
	if err != nil {
		p.postpone(ctx, ds, err)
	}
	for _, d := range unstarted {
		p.Queue.Put(d)
	}
	p.giveBackIfClosed(ctx)
	return err == nil, nil
}
