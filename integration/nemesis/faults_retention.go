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
		// The first cleanup starts a new partition, the second prunes the ledger, and the third truncates the old partition.
		for range 3 {
			if err := l.ageOutbox(ctx); err != nil {
				return err
			}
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
	// ageLedgerSQL moves the ledger back by more than twice the default retention, which is how long the relay keeps it.
	// It changes nothing until a batch from the current partition has been published.
	ageLedgerSQL = `
UPDATE jetbox.relay_batch SET published_at = published_at - interval '49 hours'
WHERE EXISTS (SELECT FROM jetbox.relay_batch WHERE last_id >> 24 >= (` + cycleSQL + `))`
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
