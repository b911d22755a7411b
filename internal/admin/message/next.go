package message

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
	"github.com/jetboxhq/jetbox/internal/words"
)

// Next describes what a message is waiting for.
type Next struct {
	For string     `json:"for"`
	At  *time.Time `json:"at,omitempty"` // when the wait ends, if that is known
}

// String returns a line such as "attempt 3 of 5, in 48 s".
func (n Next) String() string {
	if n.At == nil {
		return n.For
	}
	return n.For + ", " + words.In(*n.At)
}

// Await uses the facts f to determine what the message is waiting for. The result is empty if the message is running, or
// has finished in any way other than as a dead letter.
func (s Status) Await(f holdups.Facts) Next {
	switch pause := f.PauseOf(value(s.Subject), value(s.HeldKey)); {
	case s.Running != nil, s.State == jobfilter.Published:
		return Next{}
	case s.answersLater():
		since := ""
		if s.ChangedAt != nil {
			// The time is shown relative to now, so that it needs no time zone.
			since = " (requested " + words.Ago(f.At.Sub(*s.ChangedAt)) + ")"
		}
		return Next{"its answer" + since + " or the timeout", s.RunAt}
	case s.Status == Scheduled:
		for _, stream := range f.Streams {
			if slices.ContainsFunc(stream.Refused, func(u holdups.Untaken) bool { return u.Subject == value(s.Subject) }) {
				return Next{For: "stream " + stream.Name + " to accept its subject: " + stream.Fix}
			}
		}
		return Next{"its scheduled time", s.RunAt}
	case s.State == jobfilter.Retrying && pause != nil && (s.RunAt == nil || pause.Until.After(*s.RunAt)):
		return Next{pause.Name() + " to be resumed", ending(f, pause.Until)}
	case s.Status == Queued:
		return s.publishing(f)
	case s.Status == Sent:
		return s.processing(f)
	case s.Status == Dead:
		return Next{For: "an operator to redrive or discard it"}
	}
	return Next{}
}

// publishing implements Await for a message that the relay has yet to publish.
func (s Status) publishing(f holdups.Facts) Next {
	waits, busy := value(s.WaitsFor), s.busy()
	switch {
	case f.Outbox.PausedUntil != nil:
		return Next{"the relay to be resumed", ending(f, *f.Outbox.PausedUntil)}
	case f.Outbox.Leader == "":
		return Next{For: "a relay (none is running)"}
	case f.Off.Found != "":
		return Next{For: "NATS: " + f.Off.Found}
	case f.NATS != "":
		return Next{For: "NATS, which is unreachable"}
	case busy != "" && waits == itsTime:
		return s.untilTaken(busy, f)
	case value(s.Attempts) > 0 && (waits == itsTime || waits == itsTurn):
		return s.attempt(f)
	case waits == itsTime:
		return Next{"its scheduled time", s.RunAt}
	case waits != "":
		return Next{waits, s.RunAt}
	}
	for _, stream := range f.Streams {
		switch {
		case !wildcard.AnyCovers(stream.Subjects, value(s.Subject)):
		case stream.Gone:
			return Next{For: "stream " + stream.Name + ", which does not exist"}
		case stream.Full:
			return Next{For: "free space in stream " + stream.Name}
		}
	}
	return Next{For: "the relay"}
}

// These are the values of the column waits_for of jetbox.job_status that identify a kind of wait. Released programs also compare them, so
// they must not change.
const (
	itsTime    = "its time"
	itsTurn    = "its turn"
	itsAnswer  = "its answer"
	itsRecord  = "a worker to record its answer"
	itsHandler = "a worker, because there is no handler for subject " // followed by the subject
)

// LacksHandler reports whether the message is waiting because no worker has a handler for its subject.
func (s Status) LacksHandler() bool { return strings.HasPrefix(value(s.WaitsFor), itsHandler) }

// answersLater reports whether the handler has returned and the message is awaiting an external answer.
func (s Status) answersLater() bool { return value(s.WaitsFor) == itsAnswer }

// ending returns the end of a pause, or nil if the pause is indefinite.
func ending(f holdups.Facts, at time.Time) *time.Time {
	if at.Sub(f.At) > holdups.Forever {
		return nil
	}
	return &at
}

// processing implements Await for a message that is in its stream and has yet to be processed.
func (s Status) processing(f holdups.Facts) Next {
	c, busy := s.consumer(f), s.busy()
	switch {
	case value(s.WaitsFor) == itsRecord && c != nil && c.Paused:
		return Next{"consumer " + c.Name + " to be resumed, so that a worker can record the answer", ending(f, f.At.Add(c.Resumes))}
	case s.WaitsFor != nil && *s.WaitsFor != itsTime:
		return Next{*s.WaitsFor, s.RunAt}
	case f.NATS != "" && f.Embedded && f.Outbox.PausedUntil != nil:
		return Next{"the relay to be resumed", ending(f, *f.Outbox.PausedUntil)}
	case f.NATS != "":
		return Next{For: "a worker"}
	case c == nil:
		return Next{For: "a consumer (none matches " + value(s.Subject) + ")"}
	case c.Paused:
		return Next{"consumer " + c.Name + " to be resumed", ending(f, f.At.Add(c.Resumes))}
	case !f.Works(*c):
		return Next{For: "a worker (consumer " + c.Name + " has none)"}
	case busy != "":
		return s.untilTaken(busy, f)
	case value(s.Attempts) > 0:
		return s.attempt(f)
	case f.Outbox.PausedUntil != nil && c.Reserved > 0 && c.Waiting+c.InHand == c.Reserved: // only the relay can refill the queue
		return Next{"the relay to be resumed", ending(f, *f.Outbox.PausedUntil)}
	case c.Waiting == 0 && slices.Contains(f.Busy, c.Name): // a worker has prefetched the message
		return Next{For: "a running job that has the same key or occupies a slot of consumer " + c.Name}
	}
	return Next{For: "delivery to consumer " + c.Name}
}

// busy returns a description of the handler if it last responded that it is busy, and "" otherwise. Such a response is the first of
// the errors.
func (s Status) busy() string {
	n := len(s.Errors)
	if n == 0 || !s.Errors[0].Kind.IsDeferral() || s.Errors[0].At.Before(s.Errors[n-1].At) {
		return ""
	}
	why, _, _ := strings.Cut(s.Errors[0].Error, "\n")
	return "its handler to recover (" + why + ")"
}

// longWait is the retry delay above which a deferred message is expected to run earlier than scheduled.
const longWait = 5 * time.Minute

// untilTaken implements Await for a message whose handler is busy. It omits a distant retry time, because the message is retried
// earlier, as soon as the handler completes any message.
func (s Status) untilTaken(busy string, f holdups.Facts) Next {
	if s.RunAt != nil && s.RunAt.Sub(f.At) > longWait {
		return Next{For: busy}
	}
	return Next{busy, s.RunAt}
}

// attempt describes the next attempt of a failed message, such as "attempt 3 of 5". The limit is included if a worker has reported
// it.
func (s Status) attempt(f holdups.Facts) Next {
	next, why := value(s.Attempts)+1, ""
	if n := len(s.Errors); n > 0 && s.Errors[n-1].Kind.IsSuspect() {
		why = ", which cannot start while another job suspected of causing a crash is running"
		if s.Errors[n-1].Kind == deadletter.Suspected {
			next--
		}
	}
	text := "attempt " + strconv.Itoa(next)
	if c := s.consumer(f); c != nil {
		if most := f.Attempts(c.Name, value(s.Subject)); most > 0 {
			text += " of " + strconv.Itoa(most)
		}
	}
	return Next{text + why, s.RunAt}
}

// consumer returns the consumer in which the message has failed. If the message has not failed, or its subject has moved since, it
// returns the first consumer that matches the subject.
func (s Status) consumer(f holdups.Facts) *holdups.Consumer {
	all := f.Consumers()
	takes := func(c holdups.Consumer) bool { return wildcard.FiltersTake(f.SubjectsOf(c), value(s.Subject)) }
	i := slices.IndexFunc(all, func(c holdups.Consumer) bool { return c.Name == value(s.Consumer) })
	if first := slices.IndexFunc(all, takes); first >= 0 && (i < 0 || !takes(all[i])) {
		i = first
	}
	if i < 0 {
		return nil
	}
	return &all[i]
}
