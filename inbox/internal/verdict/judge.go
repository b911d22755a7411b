package verdict

import (
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// Judge decides what the failures of one handler mean. Its methods may be called at the same time.
type Judge struct {
	retryDelay RetryDelay
	breaker    breaker // open while the service that the handler calls is busy
	streak     streak  // counts consecutive messages that failed with the same kind of error

	asleep atomic.Bool // messages may sleep for the handler
	works  atomic.Bool // a message was done since the handler was busy
	woken  int         // how many the last Wake asked for
}

// NewJudge returns the Judge of a handler. It logs when messages have to wait for the handler, and when they go on.
func NewJudge(log *slog.Logger, retryDelay RetryDelay) *Judge {
	j := &Judge{retryDelay: retryDelay, breaker: breaker{log: log}, streak: streak{breaker: breaker{log: log}}}
	j.asleep.Store(true) // as another worker left them
	return j
}

// Interpret returns the error with which a call has ended, as a BusyError if Postgres lacks something that the handler
// needs. If the handler is busy, its other messages wait from now on. metBefore is true for a message that has waited or
// failed before.
func (j *Judge) Interpret(err error, metBefore bool) error {
	err = j.blameNobody(err, metBefore)
	j.breaker.trip(err)
	j.noteBusy(err)
	return err
}

// missing are the SQLSTATEs of a function, table, column, type, role or schema that does not exist. A missing right is
// not among them: the handler may have no business there.
var missing = []string{"42883", "42P01", "42703", "42704", "3F000"}

// blameNobody returns err as a BusyError if Postgres lacks what the handler needs: somebody is changing the schema. The
// message is to blame if it has met this before and others of its handler were done since then.
func (j *Judge) blameNobody(err error, metBefore bool) error {
	e, ok := errors.AsType[*pgconn.PgError](err)
	noRole := ok && e.Code == "22023" && e.Routine == "call_string_check_hook" // of the handler
	if !ok || !noRole && !slices.Contains(missing, e.Code) {
		return err
	}
	if metBefore && j.breaker.successes.Swap(0) > 0 {
		return err
	}
	return &BusyError{error: err, After: 2 * time.Second, closed: true}
}

// Blame returns the error with which attempt at a message has failed, as a BusyError if the handler is to blame, because
// it fails for all messages alike.
func (j *Judge) Blame(attempt int, err error) error {
	err = j.streak.blame(attempt, err)
	j.noteBusy(err)
	return err
}

func (j *Judge) noteBusy(err error) {
	if Is[*BusyError](err) {
		j.works.Store(false)
	}
}

// CountFirst has the first attempt count, even if the handler is to blame. That is for messages that are tried for a time, which
// begins with it.
func (j *Judge) CountFirst() { j.streak.countFirst = true }

// Done notes that a message of the handler was processed.
func (j *Judge) Done() {
	j.breaker.successes.Add(1)
	j.streak.done()
	j.works.Store(true)
}

// Wake ends the sleep of messages once the handler works again. It calls wake with more of them each time, so that the handler is not
// flooded, until wake finds fewer than that. Only one goroutine may call Wake.
func (j *Judge) Wake(wake func(most int) (found int, err error)) error {
	if !j.works.Load() || j.IsBlocked() {
		j.woken = 0
		return nil
	}
	if !j.asleep.Swap(false) {
		return nil
	}
	j.woken = max(2*j.woken, firstProbes)
	found, err := wake(j.woken)
	if err != nil || found == j.woken {
		j.asleep.Store(true)
	}
	return err
}

// SetSaturated makes attempts count even if the handler fails for all messages. It is set while so many retries are pending that
// NATS may soon deliver no other messages.
func (j *Judge) SetSaturated(saturated bool) { j.streak.saturated.Store(saturated) }

// IsBlocked reports whether either circuit breaker is open: the one for a busy service, which blocks all calls, or the one for a
// broken handler, which blocks only messages that have already failed with the same kind of error.
func (j *Judge) IsBlocked() bool { return j.breaker.cause() != nil || j.streak.breaker.cause() != nil }

// Blocks returns the error of the circuit breaker that blocks a call, or nil. lastErrors returns the last error of each message in
// the call, or an empty string if it has none. A broken handler is still called for messages that have not yet failed with its error.
func (j *Judge) Blocks(lastErrors func() []string) error {
	if why := j.breaker.cause(); why != nil {
		return why
	}
	why := j.streak.breaker.cause()
	if why == nil || !j.streak.met(lastErrors()) {
		return nil
	}
	return why
}
