package retries

import (
	"context"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// hold keeps the lease of a retry until its message is acknowledged or returned.
func (f *Fetcher) hold(retry store.Retry) {
	f.mu.Lock()
	defer f.mu.Unlock()
	d, l := retry.Delivery, f.lanes[retry.Lane]
	f.held[d], f.bytes, l.held = true, f.bytes+len(d.Msg.Data()), l.held+1
	d.OnSettled(func(isReturned bool, delay time.Duration) {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.held, d)
		f.bytes, l.held = f.bytes-len(d.Msg.Data()), l.held-1
		l.settled.Add(time.Now(), 4)
		wait.Signal(f.expected)
		if isReturned {
			// A lease that expires tells the next worker that the job may have caused a crash.
			f.returns = append(f.returns, store.Lease{ID: d.Env.ID, For: delay, IsKept: !d.NeverCrashed()})
			wait.Signal(f.returned)
		}
	})
}

// Keep renews the leases of the retries in flight, and releases those of returned retries, until ctx is done.
func (f *Fetcher) Keep(ctx context.Context, db *pgxpool.Pool) {
	for renewAt := time.Now(); ctx.Err() == nil; {
		wait.Within(ctx, f.returned, time.Until(renewAt))
		renew := !time.Now().Before(renewAt)
		if renew {
			renewAt = time.Now().Add(f.cfg.Lease / 3)
		}
		if err := f.write(ctx, db, renew); err != nil {
			f.noteGap()
			f.cfg.Log.LogAttrs(ctx, slog.LevelDebug, "could not update the leases of the retries in flight", slog.Any("error", err))
			renewAt = time.Now().Add(time.Second)
		}
	}
	if err := f.write(ctx, db, false); err != nil {
		f.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "could not return the retries that had not started, so they are delayed by the ack wait", slog.Any("error", err))
	}
}

// write releases the returned retries, and renews the other leases if renew is true. If it fails, the leases of the returned retries
// expire instead.
func (f *Fetcher) write(ctx context.Context, db *pgxpool.Pool, renew bool) error {
	f.mu.Lock()
	leases, returned := f.returns, len(f.returns)
	if f.returns = nil; renew {
		for d := range f.held {
			leases = append(leases, store.Lease{ID: d.Env.ID, For: f.cfg.Lease, IsKept: true})
		}
	}
	f.mu.Unlock()
	if len(leases) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
	defer cancel()
	err := store.Store{Consumer: f.cfg.Consumer}.SetLeases(ctx, db, f.id, leases)
	for _, lease := range leases[:returned] {
		f.Expect(lease.For)
	}
	return err
}
