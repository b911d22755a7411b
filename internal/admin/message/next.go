package message

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/words"
)

// Next is what a message waits for.
type Next struct {
	For string     `json:"for"`
	At  *time.Time `json:"at,omitempty"` // when that is, where it is known
}

// String is one line: attempt 3 of 5, in 48 s.
func (n Next) String() string {
	if n.At == nil {
		return n.For
	}
	return n.For + ", " + words.In(*n.At)
}

// Await says what the message waits for, as facts tell it. It is empty for one that is at work, done or cancelled.
func (s Status) Await(f holdups.Facts) Next {
	switch {
	case s.Running != nil:
		return Next{}
	case s.answersLater():
		since := ""
		if s.ChangedAt != nil {
			since = ", asked for " + words.Ago(f.At.Sub(*s.ChangedAt)) // in no time zone: At has the reader's own
		}
		return Next{"its answer" + since + ", or its timeout", s.RunAt}
	case s.Status == Scheduled:
		for _, stream := range f.Streams {
			if slices.ContainsFunc(stream.Refused, func(u holdups.Untaken) bool { return u.Subject == value(s.Subject) }) {
				return Next{For: "stream " + stream.Name + " to take its subject: " + stream.Fix}
			}
		}
		return Next{"its time", s.RunAt}
	case s.Status == Queued:
		return s.publishing(f)
	case s.Status == Sent:
		return s.processing(f)
	case s.Status == Dead:
		return Next{For: "a person: redrive or discard it"}
	}
	return Next{}
}

// publishing is for a message that the relay has to send, at once or when its turn comes.
func (s Status) publishing(f holdups.Facts) Next {
	waits, busy := value(s.WaitsFor), s.busy()
	switch {
	case f.Outbox.PausedUntil != nil:
		return Next{"the end of the relay's pause", ending(f, *f.Outbox.PausedUntil)}
	case f.Outbox.Leader == "":
		return Next{For: "a relay: none runs"}
	case f.Off.Found != "":
		return Next{For: "NATS: " + f.Off.Found}
	case f.NATS != "":
		return Next{For: "NATS, which does not answer"}
	case busy != "" && waits == itsTime:
		return s.untilTaken(busy, f)
	case value(s.Attempts) > 0 && (waits == itsTime || waits == itsTurn):
		return s.attempt(f)
	case waits != "":
		return Next{waits, s.RunAt}
	}
	for _, stream := range f.Streams {
		switch {
		case !streams.AnyCovers(stream.Subjects, value(s.Subject)):
		case stream.Gone:
			return Next{For: "stream " + stream.Name + ", which does not exist"}
		case stream.Full:
			return Next{For: "room in stream " + stream.Name}
		}
	}
	return Next{For: "the relay"}
}

// What jetbox.waits_for says of a message that nothing else holds up.
const (
	itsTime   = "its time"
	itsTurn   = "its turn"
	itsAnswer = "its answer"
)

// answersLater says whether the message's handler has ended, and its answer has to come from outside.
func (s Status) answersLater() bool { return value(s.WaitsFor) == itsAnswer }

// ending leaves out a time that only stands for never.
func ending(f holdups.Facts, at time.Time) *time.Time {
	if at.Sub(f.At) > holdups.Forever {
		return nil
	}
	return &at
}

// processing is for a message that a worker has to take from its stream.
func (s Status) processing(f holdups.Facts) Next {
	c, busy := s.consumer(f), s.busy()
	switch {
	case f.NATS != "":
		return Next{For: "a worker"}
	case c == nil:
		return Next{For: "a consumer: none takes " + value(s.Subject)}
	case c.Paused:
		return Next{"the end of the pause of consumer " + c.Name, ending(f, f.At.Add(c.Resumes))}
	case !f.Works(*c):
		return Next{For: "a worker of consumer " + c.Name + ": none asks for messages"}
	case busy != "":
		return s.untilTaken(busy, f)
	case value(s.Attempts) > 0:
		return s.attempt(f)
	}
	return Next{For: "its turn with consumer " + c.Name}
}

// busy names a handler that was asked last and takes the message later. Its answer is attempt 0.
func (s Status) busy() string {
	n := len(s.Errors)
	if n == 0 || s.Errors[0].Attempt != 0 || s.Errors[0].At.Before(s.Errors[n-1].At) {
		return ""
	}
	why, _, _ := strings.Cut(s.Errors[0].Error, "\n")
	return "its handler, which is busy (" + why + ")"
}

// untilTaken is for a message whose handler is busy. Its time is no news if it comes earlier, with others, as soon as the handler has done one.
func (s Status) untilTaken(busy string, f holdups.Facts) Next {
	if s.RunAt != nil && s.RunAt.Sub(f.At) > holdups.LongWait {
		return Next{For: busy}
	}
	return Next{busy, s.RunAt}
}

// attempt is the next one of a message that has failed: attempt 3 of 5, where a worker has told how many it gets.
func (s Status) attempt(f holdups.Facts) Next {
	text := "attempt " + strconv.Itoa(value(s.Attempts)+1)
	if c := s.consumer(f); c != nil {
		if most := f.Attempts(c.Name, value(s.Subject)); most > 0 {
			text += " of " + strconv.Itoa(most)
		}
	}
	return Next{text, s.RunAt}
}

// consumer is the one whose attempts failed. Without failed attempts it is the first that takes the subject.
func (s Status) consumer(f holdups.Facts) *holdups.Consumer {
	for _, c := range f.Consumers() {
		if c.Name == value(s.Consumer) || value(s.Consumer) == "" && c.Takes(value(s.Subject)) {
			return &c
		}
	}
	return nil
}
