package main

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// passRetention simulates the expiry of the outbox's retention while messages are waiting for a paused consumer. It
// then destroys the broker, so the messages survive only if Postgres still has them.
//
// Only one jetbox process runs during this fault. With several processes, each cleanup that the fault triggers would
// also cause a failover. The new leader would then republish the waiting messages and keep their partition.
func passRetention(ctx context.Context, l *lab, f fault) error {
	names := l.plan.daemonNames()
	chosen := int(f.For.Milliseconds()) % len(names)
	leader := names[chosen]
	return l.whilePaused(ctx, func() error {
		wait.Sleep(ctx, f.For/4) // let messages accumulate
		return l.whileStopped(ctx, slices.Delete(names, chosen, chosen+1), func() error {
			l.aged.Store(true)
			if err := l.truncateOutbox(ctx); err != nil {
				return err
			}
			return removeData(ctx, l, fault{Target: leader})
		})
	})
}

// whileStopped stops the named daemons, and keeps them stopped until do returns.
func (l *lab) whileStopped(ctx context.Context, names []string, do func() error) error {
	if len(names) == 0 {
		return do()
	}
	return l.daemons[names[0]].end(ctx, syscall.SIGTERM, 0, func() error { return l.whileStopped(ctx, names[1:], do) })
}

const (
	// cycleSQL returns how many outbox partitions were filled before the current one.
	cycleSQL = `SELECT last_value >> 24 FROM jetbox.outbox_id_seq`
	// currentPartitionSQL returns the current outbox partition and its file. TRUNCATE replaces the file, so a change reveals a
	// truncation.
	currentPartitionSQL = `SELECT name, pg_relation_filenode(name::regclass) FROM concat('jetbox.outbox_', (` + cycleSQL + `) % 8) name`
	truncatedSQL        = `SELECT pg_relation_filenode($1::text::regclass) <> $2`
	// ageLedgerSQL backdates the ledger so that the relay prunes it. The relay keeps the ledger for twice the default
	// retention. If the relay has not yet published from the current partition, the statement does nothing and returns
	// false.
	ageLedgerSQL = `
WITH aged AS (
	UPDATE jetbox.relay_batch SET published_at = published_at - interval '49 hours'
	WHERE (SELECT last_id >> 24 FROM jetbox.relay_batch WHERE stream = '` + stream + `' ORDER BY seq DESC LIMIT 1) >= (` + cycleSQL + `)
	RETURNING 1)
SELECT EXISTS (SELECT FROM aged)`
)

// truncateOutbox backdates the ledger and triggers the relay's cleanup until the current partition has been truncated. That
// takes at least two cleanups, because the first one only starts a new partition.
func (l *lab) truncateOutbox(ctx context.Context) error {
	var partition string
	var file uint32
	err := insist(ctx, func(ctx context.Context) error {
		return l.db.QueryRow(ctx, currentPartitionSQL).Scan(&partition, &file)
	})
	if err != nil {
		return err
	}
	for range 5 {
		if err := l.await(ctx, 15*time.Second, ageLedgerSQL); err != nil {
			return err
		}
		// Pausing and resuming the relay triggers a cleanup, because a relay cleans up whenever it becomes the leader.
		if err := errors.Join(l.operate(ctx, "pause", "relay"), l.operate(ctx, "resume", "relay")); err != nil {
			return err
		}
		if err := l.await(ctx, 3*time.Second, truncatedSQL, partition, file); !errors.Is(err, errTimeout) {
			return err
		}
	}
	return errTimeout
}

// await waits until the query returns true.
func (l *lab) await(ctx context.Context, timeout time.Duration, query string, args ...any) error {
	return until(ctx, timeout, func(ctx context.Context) (ok bool, err error) {
		err = l.db.QueryRow(ctx, query, args...).Scan(&ok)
		return ok, err
	})
}
