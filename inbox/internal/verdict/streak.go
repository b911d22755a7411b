package verdict

import (
	"regexp"
	"sync/atomic"
	"time"
)

// When a broken handler is deployed, many messages fail with the same error and none succeeds. The messages are not at
// fault, so they are deferred without using up attempts, and one of them is retried from time to time as a probe. A
// message that has not yet failed with this error still runs immediately. If it succeeds, the error must be specific to
// certain messages, and their attempts count again.

// manyAlike is how many consecutive messages must fail their first attempt with the same error before the handler is
// considered broken.
const manyAlike = 100

// streak counts the messages that have failed with the same error since the last success.
type streak struct {
	breaker    breaker // blocks the messages that have already failed with this error
	n          atomic.Int64
	countFirst bool
	saturated  atomic.Bool // attempts count again, because so many retries are pending that NATS may soon deliver nothing else

	kind  string // the kind of error that the messages failed with; breaker.mu guards kind and limit
	limit int64
}

// changing matches the parts of an error that differ from message to message, such as IDs.
var changing = regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f-]{27}|\b[0-9]{4,}\b`)

func kindOf(text string) string { return changing.ReplaceAllString(Line(text, 200), "N") }

// blame returns the error of a failed attempt, wrapped in a BusyError if the handler is considered broken.
func (s *streak) blame(attempt int, err error) error {
	if Is[*PermanentError](err) || Is[*BusyError](err) || Is[Refusal](err) { // the error is already classified
		return err
	}
	s.breaker.mu.Lock()
	kind := kindOf(err.Error())
	if attempt == 1 { // count each message only once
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

// done ends the streak after a success. If the streak had tripped the breaker, the success suggests that the error was
// specific to certain messages, so the threshold for the next streak is raised.
func (s *streak) done() {
	if s.n.Load() == 0 {
		return
	}
	s.breaker.mu.Lock()
	defer s.breaker.mu.Unlock()
	if s.n.Swap(0) > s.limit {
		s.limit *= 10
		s.breaker.closesAt, s.breaker.pause, s.breaker.window, s.breaker.next, s.breaker.trips = time.Now(), 0, 0, time.Time{}, 0
		s.breaker.log.Info("the handler has recovered")
	}
}
