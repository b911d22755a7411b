package verdict

import (
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// withGate runs test with a new gate and a fake clock.
func withGate(t *testing.T, test func(t *testing.T, g *Gate)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { test(t, NewGate(slog.New(slog.DiscardHandler))) })
}

// refuse reports a busy reply to a call that took a millisecond.
func refuse(g *Gate, key string, after time.Duration) error {
	began := time.Now()
	time.Sleep(time.Millisecond)
	return g.Failed(key, began, Busy(after, nil))
}

func wantClosed(t *testing.T, g *Gate, want map[string]bool) {
	t.Helper()
	for key, closed := range want {
		if g.IsClosed(key) != closed {
			t.Errorf("IsClosed(%q) = %v, want %v", key, !closed, closed)
		}
	}
}

func TestGate_StaysOpenAfterAnyNumberOfOtherErrors(t *testing.T) {
	withGate(t, func(t *testing.T, g *Gate) {
		for err, isAttempt := range map[error]bool{
			errors.New("connection refused"):                             true,
			&pgconn.PgError{Code: "42P01"}:                               true,
			&pgconn.PgError{Code: "55P03"}:                               true, // NOWAIT
			&pgconn.PgError{Code: "55P03", Routine: "ProcessInterrupts"}: false,
			ErrLockWaitStopped:                                           false,
		} {
			for range 1000 {
				if got := g.Failed("", time.Now(), DeferIfLocked(err)); IsAttempt(got) != isAttempt {
					t.Fatalf("IsAttempt(%v) = %v", got, !isAttempt)
				}
			}
		}
		wantClosed(t, g, map[string]bool{"": false})
	})
}

func TestGate_ClosesOnlyForTheRefusedKeysWhileOthersSucceed(t *testing.T) {
	withGate(t, func(t *testing.T, g *Gate) {
		for _, key := range []string{"a", "b", "c", "d"} {
			for range 5 {
				_ = refuse(g, key, time.Hour)
			}
			wantClosed(t, g, map[string]bool{key: true, "other": false, "": false})
			g.Succeeded("other", time.Now())
		}
		time.Sleep(time.Hour)
		wantClosed(t, g, map[string]bool{"a": false, "d": false})
	})
}

func TestGate_ClosesBrieflyForAllKeysAfterThreeAreRefusedInARow(t *testing.T) {
	withGate(t, func(t *testing.T, g *Gate) {
		for _, key := range []string{"a", "b", "c"} {
			_ = refuse(g, key, time.Minute)
		}
		wantClosed(t, g, map[string]bool{"other": true})
		time.Sleep(FirstPause)
		_ = refuse(g, "a", time.Minute)
		wantClosed(t, g, map[string]bool{"b": true, "other": false})
	})
}

func TestGate_DoublesItsPauseOncePerRoundOfCallsUpToFifteenSeconds(t *testing.T) {
	withGate(t, func(t *testing.T, g *Gate) {
		for _, seconds := range []time.Duration{1, 2, 4, 8, 15, 15} {
			began := time.Now()
			time.Sleep(time.Millisecond)
			for range 32 {
				_ = g.Failed("", began, Busy(0, nil))
			}
			time.Sleep(seconds*time.Second - time.Millisecond)
			wantClosed(t, g, map[string]bool{"": true})
			time.Sleep(time.Millisecond)
			wantClosed(t, g, map[string]bool{"": false})
		}
	})
}

func TestGate_OpensEarlyOnlyForACallThatBeganAfterItClosed(t *testing.T) {
	withGate(t, func(t *testing.T, g *Gate) {
		earlier := time.Now()
		_ = refuse(g, "", time.Hour)
		g.Succeeded("", earlier)
		if g.Check("", earlier) == nil {
			t.Error("an earlier call has opened the gate, or an earlier retry has passed it")
		}
		time.Sleep(time.Second)
		if err := g.Check("", time.Now()); err != nil {
			t.Errorf("a requested retry was blocked: %v", err)
		}
		g.Succeeded("", time.Now())
		wantClosed(t, g, map[string]bool{"": false})
	})
}

func TestGate_ClosesForAllKeysIfItCannotRememberAnother(t *testing.T) {
	withGate(t, func(t *testing.T, g *Gate) {
		for i := range maxKeys + 1 {
			g.Succeeded("", time.Now())
			_ = refuse(g, strconv.Itoa(i), time.Minute)
		}
		wantClosed(t, g, map[string]bool{"other": true})
		time.Sleep(time.Minute + forgetAfter + time.Second)
		if g.Wakeups(false); len(g.closures) > 0 {
			t.Errorf("the gate still remembers %d keys", len(g.closures))
		}
	})
}

func TestWakeups_GrowWithTheSuccessesUntilNoJobIsLeft(t *testing.T) {
	withGate(t, func(t *testing.T, g *Gate) {
		_ = refuse(g, "", time.Minute)
		if due := g.Wakeups(true); len(due) > 0 {
			t.Errorf("a closed gate has the wakeups %v", due)
		}
		time.Sleep(time.Minute)
		for want := fewestWoken; want < 10_000; want *= 2 {
			due := g.Wakeups(false)
			if len(due) != 1 || due[0].Most != want {
				t.Fatalf("the wakeups are %v, want one for %d jobs", due, want)
			}
			g.HasMore(due[0])
			for range want {
				g.Succeeded("", time.Now())
			}
			time.Sleep(time.Second)
		}
		g.Wakeups(false)
		if due := g.Wakeups(false); len(due) > 0 {
			t.Errorf("no job is left, but the wakeups are %v", due)
		}
	})
}

func TestWakeups_CoverTheJobsThatOtherProcessesDeferredBeforeASuccess(t *testing.T) {
	withGate(t, func(t *testing.T, g *Gate) {
		began := time.Now()
		time.Sleep(time.Second)
		g.Succeeded("acme", began)
		due := g.Wakeups(true)
		if len(due) != 2 || due[0].Key+due[1].Key != "acme" || !due[0].Before.Equal(began) || !due[1].Before.Equal(began) {
			t.Errorf("the wakeups are %v, want one for the key and one for all jobs", due)
		}
		if due := g.Wakeups(true); len(due) > 0 {
			t.Errorf("without another success, the wakeups are %v", due)
		}
	})
}

func TestRetryDelay_DependsOnTheKindOfError(t *testing.T) {
	withGate(t, func(t *testing.T, g *Gate) {
		backoff := RetryDelay(func(int, error) time.Duration { return 7 * time.Second })
		refused := refuse(g, "", time.Minute)
		for name, tt := range map[string]struct {
			err         error
			least, most time.Duration
		}{
			"an attempt":           {errors.New("x"), 7 * time.Second, 7 * time.Second},
			"a requested delay":    {fmt.Errorf("wrapped: %w", RetryAfter(time.Hour, nil)), time.Hour, time.Hour},
			"a negative delay":     {RetryAfter(-time.Hour, nil), 0, 0},
			"a busy reply":         {refused, time.Minute + time.Second/2, time.Minute + time.Second},
			"a closed gate":        {g.Check("", time.Time{}), 6 * time.Minute, 61 * time.Minute},
			"a wait for a lock":    {DeferIfLocked(ErrLocked), time.Second, 12 * time.Second},
			"a recurring deadlock": {Defer(errors.New("x"), time.Minute), time.Second, 62 * time.Second},
		} {
			for range 100 {
				if got := backoff.After(1, 24*time.Hour, tt.err); got < tt.least || got > tt.most {
					t.Fatalf("the delay after %s is %v, want %v to %v", name, got, tt.least, tt.most)
				}
			}
		}
	})
}
