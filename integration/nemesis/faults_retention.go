package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"syscall"
	"time"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// passRetention lets the outbox's retention pass while messages are waiting for a paused consumer. It then destroys the
// broker, so the messages survive only if Postgres still has them.
func passRetention(ctx context.Context, l *lab, f fault) error {
	return l.whilePaused(ctx, func() error {
		wait.Sleep(ctx, f.For/4) // messages pile up
		l.aged.Store(true)
		var partition string
		var file uint32
		err := insist(ctx, func(ctx context.Context) error {
			return l.db.QueryRow(ctx, currentPartitionSQL).Scan(&partition, &file)
		})
		if err != nil {
			return err
		}
		// The first cleanup starts a new partition. The old one expires when a message in the new one is old enough.
		for range 2 {
			if err := l.ageOutbox(ctx); err != nil {
				return err
			}
		}
		if err := l.awaitTruncation(ctx, partition, file); err != nil {
			return err
		}
		leader, err := l.leader(ctx)
		if err != nil {
			return err
		}
		return removeData(ctx, l, fault{Target: leader})
	})
}

const (
	// cycleSQL returns how many outbox partitions were filled before the current one.
	cycleSQL = `SELECT last_value >> 24 FROM jetbox.outbox_id_seq`
	// currentPartitionSQL also returns the partition's file, which TRUNCATE replaces.
	currentPartitionSQL = `SELECT name, pg_relation_filenode(name::regclass) FROM concat('jetbox.outbox_', (` + cycleSQL + `) % 8) name`
	truncatedSQL        = `SELECT pg_relation_filenode($1::text::regclass) <> $2`
	// caughtUpSQL checks that the relay's newest batch is from the current partition, so it is not republishing older ones.
	caughtUpSQL = `
SELECT coalesce(last_id >> 24 >= (` + cycleSQL + `), false) FROM jetbox.relay_batch WHERE stream = '` + stream + `' ORDER BY seq DESC LIMIT 1`
	// ageLedgerSQL moves the ledger back by more than twice the default retention, which is how long the relay keeps it.
	// It changes nothing until the relay has caught up.
	ageLedgerSQL = `
UPDATE jetbox.relay_batch SET published_at = published_at - interval '49 hours' WHERE (` + caughtUpSQL + `)`
)

// ageOutbox dates the ledger back and restarts the leader, because a new leader cleans up the outbox immediately. It
// returns when the cleanup has started a new partition.
func (l *lab) ageOutbox(ctx context.Context) error {
	var before int64
	err := until(ctx, 15*time.Second, func(ctx context.Context) (_ bool, err error) {
		if before, err = l.count(ctx, cycleSQL); err != nil {
			return false, err
		}
		aged, err := l.db.Exec(ctx, ageLedgerSQL)
		return aged.RowsAffected() > 0, err
	})
	if err != nil {
		return err
	}
	leader, err := l.leader(ctx)
	if err != nil {
		return err
	}
	if err := l.daemons[leader].end(ctx, syscall.SIGTERM, 0, nothing); err != nil {
		return err
	}
	return until(ctx, 15*time.Second, func(ctx context.Context) (bool, error) {
		now, err := l.count(ctx, cycleSQL)
		return now > before, err
	})
}

// awaitTruncation triggers the relay's cleanup until it has truncated the partition. After a failover the relay republishes
// the waiting messages, and keeps their partition in the meantime. So this pauses and resumes the relay instead, which
// also triggers the cleanup and often leaves the leader in place.
func (l *lab) awaitTruncation(ctx context.Context, partition string, file uint32) error {
	for range 8 {
		if err := l.await(ctx, 15*time.Second, caughtUpSQL); err != nil {
			return err
		}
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

// leader waits until a jetbox up reports that its relay is publishing, and returns the name of that process.
func (l *lab) leader(ctx context.Context) (name string, err error) {
	err = until(ctx, 15*time.Second, func(ctx context.Context) (bool, error) {
		var errs []error
		for i, api := range l.apis {
			active, err := l.relayIsActive(ctx, api)
			if active {
				name = l.plan.daemonNames()[i]
				return true, nil
			}
			errs = append(errs, err)
		}
		return false, errors.Join(errs...)
	})
	return name, err
}

func (l *lab) relayIsActive(ctx context.Context, api string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second) // the process may be frozen
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, api+"/metrics", nil)
	if err != nil {
		return false, err
	}
	response, err := l.http.Do(request)
	if err != nil {
		return false, err
	}
	defer response.Body.Close()
	metrics, err := io.ReadAll(response.Body)
	if err != nil {
		return false, fmt.Errorf("read the metrics of %s: %w", api, err)
	}
	return strings.Contains(string(metrics), "\noutbox_relay_active 1\n"), nil
}
