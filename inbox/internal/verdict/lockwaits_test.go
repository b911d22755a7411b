package verdict

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestLockWaits_DefersTheMessagesThatAreMostLikelyToBeBlocked(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var l LockWaits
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
			l.Waited(100 * time.Millisecond)
		}
		want("after five seconds of waits", true, true, true)
		time.Sleep(time.Second)
		want("a second later", true, true, false)
		l.succeeded()
		want("after a success", true, false, false)
		time.Sleep(3 * time.Second)
		want("once the waits have ended", false, false, false)
	})
}
