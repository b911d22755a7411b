package transact

import (
	"testing"
	"time"
)

func TestLockWatch_ChecksWellBeforeAShortStatementTimeout(t *testing.T) {
	t.Parallel()
	for timeout, want := range map[time.Duration]time.Duration{
		0: lockCheckInterval / 3, time.Minute: lockCheckInterval / 3, 80 * time.Millisecond: 10 * time.Millisecond, time.Millisecond: time.Millisecond,
	} {
		// The start time is in the future, so that the interval does not depend on how long the test takes.
		w := lockWatch{postgres: &Postgres{LongWaits: make(chan struct{}, 1)}, began: time.Now().Add(time.Hour), timeout: timeout}
		if got := w.interval(); got != want {
			t.Errorf("with a statement_timeout of %s, the first check is after %s, want %s", timeout, got, want)
		}
	}
}
