package verdict

import (
	"regexp"
	"slices"
	"sync/atomic"
	"time"
)

// When a broken handler is deployed, many messages fail alike, and none is done. They are not to blame: they wait, and
// no attempt counts. From time to time one of them tries whether the handler works again. A message that has not met
// this error runs at once. If it is done, the error is of certain messages, and their attempts count again.

// manyAlike is how many messages in a row have to fail alike, at their first attempt, until the handler is to blame.
const manyAlike = 100

// streak counts the messages that have failed alike since one was done.
type streak struct {
	breaker    breaker // blocks the messages that have already failed with this error
	n          atomic.Int64
	countFirst bool
	saturated  atomic.Bool // attempts count again, because so many retries are pending that NATS may soon deliver nothing else

	kind  string // the kind of error that the messages failed with; breaker.mu guards kind and limit
	limit int64
}

// changing is what each message has anew in its error.
var changing = regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f-]{27}|\b[0-9]{4,}\b`)

func kindOf(text string) string { return changing.ReplaceAllString(Line(text, 200), "N") }

// blame returns err, with which attempt has failed, as a BusyError if the handler is to blame.
func (s *streak) blame(attempt int, err error) error {
	if Is[*PermanentError](err) || Is[*BusyError](err) || Is[Refusal](err) { // the handler has said what it means
		return err
	}
	s.breaker.mu.Lock()
	kind := kindOf(err.Error())
	if attempt == 1 { // it has not counted yet
		if kind != s.kind {
			s.kind, s.limit = kind, manyAlike
			s.n.Store(0)
		}
		s.n.Add(1)
	}
	broken := kind == s.kind && s.n.Load() > s.limit
	s.breaker.mu.Unlock()
	if !broken || s.saturated.Load() || s.countFirst && attempt == 1 {
		return err
	}
	err = &BusyError{error: err, closed: true, alike: true}
	s.breaker.trip(err)
	return err
}

// done ends the streak. If it was long, the error may be of certain messages: the next one has to be longer.
func (s *streak) done() {
	if s.n.Load() == 0 {
		return
	}
	s.breaker.mu.Lock()
	defer s.breaker.mu.Unlock()
	if s.n.Swap(0) > s.limit {
		s.limit *= 10
		s.breaker.closesAt, s.breaker.pause, s.breaker.window, s.breaker.next, s.breaker.trips = time.Now(), 0, 0, time.Time{}, 0
		s.breaker.log.Info("handler works again")
	}
}

// met reports whether each of lastErrors is of the streak's kind.
func (s *streak) met(lastErrors []string) bool {
	s.breaker.mu.Lock()
	defer s.breaker.mu.Unlock()
	return !slices.ContainsFunc(lastErrors, func(text string) bool { return text == "" || kindOf(text) != s.kind })
}
