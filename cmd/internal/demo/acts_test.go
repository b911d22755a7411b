package demo

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// These tests run on synctest's simulated clock, so their sleeps take no real time.

func TestUntilCaught_TriesAgainAfterALongRecoveryAndAMiss(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		attempts := 0
		err := untilCaught(func() error {
			time.Sleep(2 * catchTimeout)
			return nil
		}, func() error {
			time.Sleep(2 * time.Second)
			if attempts++; attempts < 3 {
				return wait.ErrLate
			}
			return nil
		})
		if err != nil || attempts != 3 {
			t.Errorf("got %v after %d attempts, want the third attempt to succeed", err, attempts)
		}
	})
}

func TestUntilCaught_GivesUpIfEveryAttemptMisses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		err := untilCaught(func() error { return nil }, func() error {
			time.Sleep(2 * time.Second)
			return wait.ErrLate
		})
		if took := time.Since(began); !errors.Is(err, wait.ErrLate) || took != catchTimeout {
			t.Errorf("got %v after %s, want a timeout after %s", err, took, catchTimeout)
		}
	})
}
