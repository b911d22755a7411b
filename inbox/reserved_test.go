package inbox_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// silent is a handler for the subject "n" whose calls ignore their context, and return only after release has been called.
type silent struct {
	inbox.Handler
	calls   atomic.Int64
	release func()
}

func (e *env) silent() *silent {
	released := make(chan struct{})
	s := &silent{release: sync.OnceFunc(func() { close(released) })}
	s.Handler = inbox.On(jetbox.Subject[int](e.subject("n")), func(context.Context, inbox.Message[int]) (none, error) {
		s.calls.Add(1)
		<-released
		return none{}, nil
	})
	return s
}

// awaitCalls waits until the handler has been called at least n times.
func (s *silent) awaitCalls(t *testing.T, n int64) {
	t.Helper()
	testenv.Eventually(t, "the calls to start", func() bool { return s.calls.Load() >= n })
}

// healthy returns a handler for the subject "other" whose calls succeed immediately.
func (e *env) healthy() inbox.Handler {
	return inbox.On(jetbox.Subject[int](e.subject("other")), func(context.Context, inbox.Message[int]) (none, error) { return none{}, nil })
}

func TestCalls_OneOfSeveralHandlersNeverHoldsTheLastOfEight(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	e.publishNumbers(8, noKey)
	cfg, s := e.config(), e.silent()
	defer s.release()
	cfg.Calls = 8
	e.start(cfg, s.AnswersInTransaction(), e.healthy())
	s.awaitCalls(t, 7)
	e.publish("other", "1")
	e.eventuallyCount(1, `SELECT count(*) FROM jetbox.inbox`)
	if n := s.calls.Load(); n != 7 {
		t.Errorf("the handler has %d calls, want 7", n)
	}
	s.release()
	e.eventuallySettled()
}

func TestCalls_AreNotReservedInASmallQueueOrForTransactions(t *testing.T) {
	t.Parallel()
	for calls, other := range map[int]func(*env) inbox.Handler{7: (*env).healthy, 8: func(e *env) inbox.Handler { return e.effect("other") }} {
		e := newEnv(t)
		e.publishNumbers(10, noKey)
		cfg, s := e.config(), e.silent()
		cfg.Calls = calls
		e.start(cfg, s.Handler, other(e))
		t.Cleanup(s.release)
		s.awaitCalls(t, int64(calls))
	}
}

func TestCalls_ThatIgnoreTheirTimeoutDoNotTakeTheReservedCall(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	e := newEnv(t)
	e.publishNumbers(20, noKey)
	cfg, s := e.config(), e.silent()
	defer s.release()
	cfg.Calls = 8
	e.start(cfg, s.Limit(inbox.Limits{Timeout: 50 * time.Millisecond, FreeSlotAfter: 200 * time.Millisecond}), e.healthy())
	s.awaitCalls(t, 15) // eight calls have given up their slots, and seven cannot
	e.publish("other", "1")
	e.eventuallyCount(1, `SELECT count(*) FROM jetbox.inbox`)
	if n := s.calls.Load(); n != 15 {
		t.Errorf("the handler has %d calls, want 15", n)
	}
}

func TestCalls_OfAnotherHandlerRunBehindTheBacklogOfASilentHandler(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for name, key := range map[string]func(int) string{"without keys": noKey, "with one key": func(int) string { return "k" }} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := newEnv(t)
			e.publishNumbers(2000, key)
			e.publish("other", "1")
			cfg, s := e.config(), e.silent()
			defer s.release()
			cfg.Calls = 8
			e.start(cfg, s.Handler, e.healthy())
			e.eventuallyCount(1, `SELECT count(*) FROM jetbox.inbox`)
		})
	}
}

func TestCalls_ThatWereReadAheadGoToAnIdleWorker(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	e := newEnv(t)
	e.publishNumbers(200, noKey)
	cfg, s := e.config(), e.silent()
	defer s.release()
	cfg.Calls = 8
	e.start(cfg, s.Handler, e.healthy())
	s.awaitCalls(t, 7)
	testenv.Eventually(t, "the worker to read ahead", func() bool { return e.consumerInfo().NumAckPending == 200 })
	idle := e.silent()
	idle.release()
	e.start(cfg, idle.Handler, e.healthy())
	e.eventuallyCount(200-7, `SELECT count(*) FROM jetbox.inbox`)
}
