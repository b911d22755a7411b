package holdups

import (
	"slices"
	"strings"

	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/words"
)

// What is wrong with consumers and their workers.

func (f Facts) workers() (list []Holdup) {
	for _, c := range f.Consumers() {
		held := c.Waiting + c.InHand
		waiting := "New messages wait in stream " + c.Stream + "."
		if held > 0 {
			waiting = waits(held, c.Oldest) + " in stream " + c.Stream + "."
		}
		switch {
		case c.Paused:
			list = append(list, Holdup{
				Level: Stopped, Check: ConsumerPaused, Stream: c.Stream, Consumer: c.Name, What: "Consumer " + c.Name + " is paused" + f.until(f.At.Add(c.Resumes)) + ".",
				Why: f.whoPaused(c.Name) + waiting, Next: "Let it go on", Command: "jetbox resume consumer --stream " + c.Stream + " --consumer " + c.Name, Messages: held,
			})
		case held > 0 && !f.Works(c) && f.isPast(c.Stream):
			list = append(list, Holdup{
				Level: Stopped, Check: NoWorker, Stream: c.Stream, Consumer: c.Name, What: "jetbox.yaml no longer names stream " + c.Stream + ", which has messages.",
				Why: waiting, Next: f.mover(c.Stream, c.Subjects), Command: startRelay, Messages: held,
			})
		case held > 0 && !f.Works(c):
			list = append(list, f.orMend(Holdup{
				Level: Stopped, Check: NoWorker, Stream: c.Stream, Consumer: c.Name, What: "No worker takes messages of " + words.Subjects(c.Subjects, c.Stream) + ".",
				Why:  waiting + " No worker asks for messages of consumer " + c.Name + ".",
				Next: nextStartWorker, Command: startWorker, Messages: held,
			}))
		case c.InHand > 0 && c.Oldest >= lasting && c.Stands >= lasting && !slices.Contains(f.Busy, c.Name) && len(f.Locks) == 0:
			list = append(list, Holdup{
				Level: Stopped, Check: WorkerStuck, Stream: c.Stream, Consumer: c.Name, What: "A worker of " + words.Subjects(c.Subjects, c.Stream) + " has messages, and runs none.",
				Why: waiting + " The worker has died, or Postgres refuses its login or its work.", Next: "Read the worker's log, which has the error", Messages: held,
			})
		}
	}
	return list
}

func (f Facts) untaken() (list []Holdup) {
	for _, s := range f.Streams {
		for _, u := range s.Refused {
			list = append(list, Holdup{
				Level: Stopped, Check: StreamRefuses, Stream: s.Name, Subject: u.Subject,
				What: "Stream " + s.Name + ", which another program has made, does not take " + u.Subject + ".",
				Why:  words.Count(u.Messages, "message waits", "messages wait") + " in Postgres.",
				Next: "To change the stream, " + s.Fix + ", and start the relay again", Messages: u.Messages,
			})
		}
		if len(s.Consumers) == 0 && !s.Past && len(s.Untaken) > 0 {
			list = append(list, f.orMend(Holdup{
				Level: Stopped, Check: NoWorker, Stream: s.Name, What: "No worker takes messages of stream " + s.Name + ".",
				Why:  waits(s.Messages, s.Oldest) + " because the stream has no consumer. A worker makes it when it starts.",
				Next: nextStartWorker, Command: startWorker, Messages: s.Messages,
			}))
			continue
		}
		for _, u := range s.Untaken {
			h := Holdup{
				Level: Stopped, Check: NoConsumer, Stream: s.Name, Subject: u.Subject, What: "No consumer takes " + u.Subject + ".",
				Why:  words.Count(u.Messages, "message waits", "messages wait") + " in stream " + s.Name + ".",
				Next: "Name a handler for " + u.Subject + " in jetbox.yaml or in your Go program, and start its worker again", Messages: u.Messages,
			}
			if near := s.meant(u.Subject); near != "" {
				h.Next = "Did you mean " + near + "? Then end these messages with jetbox cancel and their IDs. Otherwise name a handler for " +
					u.Subject + " in jetbox.yaml or in your Go program, and start its worker again"
			}
			if !streams.AnyCovers(s.Subjects, u.Subject) {
				h.Next, h.Command = f.mover(s.Name, []string{u.Subject}), startRelay
				list = append(list, h)
				continue
			}
			list = append(list, f.orMend(h))
		}
	}
	return list
}

// meant returns the subject of a handler that looks like subject, or none.
func (s Stream) meant(subject string) string {
	var known []string
	for _, c := range s.Consumers {
		known = append(known, c.Subjects...)
	}
	return words.Nearest(subject, known)
}

func (f Facts) isPast(stream string) bool {
	return slices.ContainsFunc(f.Streams, func(s Stream) bool { return s.Past && s.Name == stream })
}

// mover says who brings messages to the stream that has their subjects today.
func (f Facts) mover(from string, subjects []string) string {
	for _, s := range f.Streams {
		if !s.Past && s.Name != from && streams.Overlap(s.Subjects, subjects) {
			return "Start the relays again with this jetbox.yaml: the one that leads moves them to stream " + s.Name
		}
	}
	return "Name " + words.Subjects(subjects, "its subjects") + " under streams in jetbox.yaml, and start the relays again"
}

// orMend returns h, or what a worker says that runs and cannot work: it would be of no use to start another one.
func (f Facts) orMend(h Holdup) Holdup {
	for _, d := range f.Daemons {
		w := d.Details
		same := w.Stream == h.Stream && (w.Consumer == h.Consumer || h.Consumer == "")
		works := func(c Consumer) bool { return c.Stream == w.Stream && c.Name == w.Consumer && f.Works(c) }
		if same && w.Ended && !slices.ContainsFunc(f.Consumers(), works) {
			h.Why += " The last worker ended " + words.Ago(d.Silent) + ": " + strings.ReplaceAll(w.Trouble, "\n", "; ") + "."
			h.Next = "Correct this error, and start the worker again"
			return h
		}
		if same && w.Trouble != "" && !d.Dead() && !slices.ContainsFunc(f.Consumers(), works) {
			h.Why += " A worker runs, but reports an error: " + strings.ReplaceAll(w.Trouble, "\n", "; ") + "."
			h.Next, h.Command = "Correct this error. The worker then goes on by itself", ""
			return h
		}
	}
	return h
}
