package verdict

import (
	"math"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
)

// When a broken handler is deployed, many messages fail with the same error and none succeeds. The messages are not at
// fault, so they are deferred without using up attempts, and one of them is retried from time to time as a probe. A
// message that has not yet failed with this error still runs immediately. If it succeeds, the error must be specific to
// certain messages, and their attempts count again.

// manyAlike is how many consecutive messages must fail with the same error before the handler is considered broken.
const manyAlike = 100

// An endpoint that is down may still accept a call now and then. For the first mostRelapses recoveries, the breaker therefore opens again
// at the same threshold. For relapseTime after each of these recoveries, it also counts the messages that had failed before the recovery.
const (
	mostRelapses = 3
	relapseTime  = 10 * time.Minute
)

// recordingTime allows for the delay between a failure and the recording of its deferral. A deferral that was recorded this soon
// after a success may be the result of a failure before that success.
const recordingTime = 3 * time.Second

// streak counts the messages that have failed with the same error since the last success.
type streak struct {
	breaker   breaker // blocks the messages that have already failed with this error
	n         atomic.Int64
	saturated atomic.Bool // attempts count again, because so many retries are pending that NATS may soon deliver nothing else

	asksForDelay atomic.Bool  // the last failure specified its retry delay
	succeededAt  atomic.Int64 // the time of the last success, in Unix nanoseconds

	kind        string // the kind of error that the messages failed with; breaker.mu guards this field and the following ones
	limit       int64
	recoveries  int                // the number of times a success has closed the breaker; reset when a message that failed with this kind of error succeeds
	recoveredAt time.Time          // when a success last closed the breaker
	counted     map[uuid.UUID]bool // the messages that have been counted in n
}

// Attempt identifies a failed attempt.
type Attempt struct {
	Message    uuid.UUID
	Number     int
	FailingFor time.Duration // the time since the message first failed
}

// Deferral records when and why a message was last deferred by any worker. It is the zero value if an attempt has failed since then.
type Deferral struct {
	At    time.Time
	Error string
}

// changing matches the parts of an error that differ from message to message, such as IDs, and the status codes between which a
// proxy alternates while the service behind it is down.
var changing = regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f-]{27}|\b[0-9]{4,}\b|answered 50[234] .*`)

// kindOf masks the parts of an error's text that differ from message to message. It keeps SQLSTATE codes, even if they look like IDs.
func kindOf(text string) string {
	return changing.ReplaceAllString(strings.ReplaceAll(Line(text, 200), "(SQLSTATE ", "(SQLSTATE_"), "N")
}

// blame returns the error of a failed attempt, wrapped in a BusyError if the handler is considered broken.
func (s *streak) blame(a Attempt, err error, last Deferral) error {
	if Is[*PermanentError](err) || !IsAttempt(err) || Is[Refusal](err) { // the error is already classified
		return err
	}
	s.breaker.mu.Lock()
	kind := kindOf(err.Error())
	// If a message was deferred and nothing has succeeded since, the handler is still broken. That also holds if the streak was counted
	// by another worker or before a restart, or if the error has changed while the breaker was open.
	continues := last.At.After(time.Unix(0, s.succeededAt.Load()).Add(recordingTime)) && (kindOf(last.Error) == kind || s.breaker.trips > 0)
	if (a.Number == 1 || continues) && kind != s.kind {
		s.kind, s.limit, s.recoveries, s.recoveredAt = kind, manyAlike, 0, time.Time{}
		s.n.Store(0)
	}
	if continues {
		s.n.Store(max(s.n.Load(), s.limit+1))
	} else if kind == s.kind {
		s.count(a)
	}
	broken := kind == s.kind && s.n.Load() > s.limit
	s.breaker.mu.Unlock()
	if !broken || s.saturated.Load() {
		return err
	}
	s.asksForDelay.Store(Is[*RetryError](err))
	err = &BusyError{error: err, closed: true, alike: true}
	s.breaker.trip(err)
	return err
}

// count adds a message to the streak, unless it has been counted already. A retry can extend a streak, because another process may have
// made the first attempt. A retry is not counted if another message has succeeded since the retried message first failed, except
// shortly after a recovery (see mostRelapses). The caller must hold breaker.mu.
func (s *streak) count(a Attempt) {
	n := s.n.Load()
	relapse := s.recoveries <= mostRelapses && time.Since(s.recoveredAt) < relapseTime
	predates := n == 0 || a.FailingFor > time.Since(time.Unix(0, s.succeededAt.Load()))
	if n > s.limit || a.Number > 1 && (n > 0 && s.counted[a.Message] || predates && !relapse) {
		return
	}
	if n == 0 {
		s.counted = map[uuid.UUID]bool{}
	}
	s.counted[a.Message] = true
	s.n.Add(1)
}

// done ends the streak after a success. If successes keep closing the breaker, the error is probably
// specific to certain messages, so the threshold for the next streak is raised.
func (s *streak) done() {
	s.succeededAt.Store(time.Now().UnixNano())
	if s.n.Load() == 0 {
		return
	}
	s.breaker.mu.Lock()
	defer s.breaker.mu.Unlock()
	if s.n.Swap(0) > s.limit {
		if s.recoveries, s.recoveredAt = s.recoveries+1, time.Now(); s.recoveries > mostRelapses {
			s.limit = min(10*s.limit, math.MaxInt32)
		}
		s.breaker.closesAt, s.breaker.pause, s.breaker.window, s.breaker.next, s.breaker.trips = time.Now(), 0, 0, time.Time{}, 0
		s.breaker.log.Info("the handler has recovered")
	}
}
