package verdict

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// Judge classifies the failures of one handler. It is safe for concurrent use.
type Judge struct {
	retryDelay RetryDelay
	breaker    breaker // open while the service that the handler calls is busy
	keys       keyBreakers
	streak     streak // counts consecutive messages that failed with the same kind of error

	asleep atomic.Bool // some messages may have been deferred for a long time
	works  atomic.Bool // a message has succeeded since the handler was last busy
	woken  int         // how many messages the last Wake requested
}

// NewJudge returns a Judge for one handler. It logs when the handler's messages are deferred and when they resume.
func NewJudge(log *slog.Logger, retryDelay RetryDelay) *Judge {
	j := &Judge{retryDelay: retryDelay, breaker: breaker{log: log}, streak: streak{breaker: breaker{log: log}}}
	j.asleep.Store(true) // another worker may have deferred messages before this one started
	return j
}

// Interpret returns the error of a failed call, wrapped in a BusyError if a database object that the handler needs is
// missing. Any BusyError trips a circuit breaker. metBefore reports whether the message has failed or been deferred
// before. key is the key of the message, or empty if it has none or the call had several messages.
func (j *Judge) Interpret(err error, metBefore bool, key string) error {
	err = j.blameNobody(err, metBefore)
	if busy, ok := errors.AsType[*BusyError](err); ok && !busy.closed && key != "" {
		if b := j.keys.refuse(key, &j.breaker); b != nil {
			err = &BusyError{error: fmt.Errorf("%w (only messages with the same key are deferred)", err), After: busy.After, key: b}
			b.trip(err)
			return err
		}
	}
	j.breaker.trip(err)
	j.noteBusy(err)
	return err
}

// missing lists the SQLSTATEs for a function, table, column, type, role or schema that does not exist. A missing
// privilege is not included, because the access may be forbidden on purpose.
var missing = []string{"42883", "42P01", "42703", "42704", "3F000"}

// blameNobody wraps err in a BusyError if a database object is missing, which usually means that a migration is in
// progress. There is an exception if the message has failed before and other messages have succeeded since. The error
// is then probably specific to this message, so it is returned unchanged and counts as a failed attempt.
func (j *Judge) blameNobody(err error, metBefore bool) error {
	e, ok := errors.AsType[*pgconn.PgError](err)
	noRole := ok && e.Code == "22023" && e.Routine == "call_string_check_hook" // the handler's role does not exist
	if !ok || !noRole && !slices.Contains(missing, e.Code) {
		return err
	}
	if metBefore && j.breaker.successes.Swap(0) > 0 {
		return err
	}
	return &BusyError{error: err, After: 2 * time.Second, closed: true}
}

// Blame returns the error of a failed attempt, wrapped in a BusyError if the handler is failing with the same error for
// all messages.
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

// CountFirst makes a message's first attempt count even if the handler is failing for all messages. It is used with
// GiveUpAfter, which is measured from the first failed attempt.
func (j *Judge) CountFirst() { j.streak.countFirst = true }

// Done records that the handler has processed a message with the given key successfully.
func (j *Judge) Done(key string) {
	j.keys.done(key)
	j.breaker.successes.Add(1)
	j.streak.done()
	j.works.Store(true)
}

// Wake resumes deferred messages once the handler has recovered, by calling the callback wake. To avoid flooding the
// handler, the first call of Wake asks the callback to resume only a small number of messages. Each further call
// doubles that number, until the callback finds fewer messages than requested. Wake must not be called concurrently.
func (j *Judge) Wake(wake func(most int) (found int, err error)) error {
	j.keys.forget()
	if !j.works.Load() || j.IsBlocked("") {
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

// IsBlocked reports whether a circuit breaker is open for the messages of key. The breakers for a busy service block all calls.
// The breaker for a broken handler blocks only messages that have already failed with the same kind of error.
func (j *Judge) IsBlocked(key string) bool {
	return j.busy(key) != nil || j.streak.breaker.cause() != nil
}

// busy returns the error for which the service counts as busy for the messages of key, or nil.
func (j *Judge) busy(key string) error {
	if b := j.keys.of(key); b != nil {
		if why := b.cause(); why != nil {
			return why
		}
	}
	return j.breaker.cause()
}

// Blocks returns the error of the circuit breaker that blocks a call, or nil. The callback lastErrors returns the last
// error of each message in the call, with an empty string for a message that has not failed. A handler that is
// considered broken is still called for messages that have not yet failed with the error that tripped its breaker.
func (j *Judge) Blocks(key string, lastErrors func() []string) error {
	if why := j.busy(key); why != nil {
		return why
	}
	why := j.streak.breaker.cause()
	if why == nil || !j.streak.met(lastErrors()) {
		return nil
	}
	return why
}
