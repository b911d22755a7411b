package verdict

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"
)

func TestLockWaits_DefersTheMessagesThatAreMostLikelyToBeBlocked(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := LockWaits{LockDebt: &LockDebt{}}
		other := LockWaits{LockDebt: l.LockDebt}
		want := func(when string, blocked, retry, fresh bool) {
			t.Helper()
			for message, deferred := range map[string]bool{"blocked": blocked, "retry": retry, "fresh": fresh} {
				if err := l.Defers(func() string { return message }, message != "fresh"); (err != nil) != deferred {
					t.Errorf("%s: the %s message gets %v", when, message, err)
				}
			}
		}
		l.Failed("blocked", ErrLockWaitStopped, time.Minute)
		want("after one long wait", false, false, false)
		for range 50 {
			time.Sleep(100 * time.Millisecond)
			other.Waited(100 * time.Millisecond)
		}
		want("while only another handler is blocked", false, false, false)
		l.Waited(time.Millisecond)
		want("once this handler is blocked too", true, true, true)
		time.Sleep(time.Second)
		want("a second later", true, true, false)
		l.succeeded()
		want("after a success", true, false, false)
		time.Sleep(3 * time.Second)
		want("once the waits have ended", false, false, false)
	})
}

func TestJudge_RetriesOnlyPartOfALockedBacklogUntilACallSucceeds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		j, soon, woken := NewJudge(slog.New(slog.DiscardHandler), nil), 0, false
		for range 10_000 {
			if j.RetryDelay(1, &BusyError{error: ErrLockWaitStopped, NotCalled: true}) <= MaxRetryDelay {
				soon++
			}
		}
		wake := func(int, []string) (int, error) {
			woken = true
			return 0, nil
		}
		if err := j.Wake(wake); err != nil || woken || soon < 50 || soon > 200 {
			t.Fatalf("%d messages are retried soon, want about 100; the rest were woken: %v, %v", soon, woken, err)
		}
		time.Sleep(5 * time.Second)
		j.Done("")
		if err := j.Wake(wake); err != nil || !woken {
			t.Errorf("the backlog was not woken after a success: %v", err)
		}
	})
}
