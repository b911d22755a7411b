package holdups

import (
	"slices"
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/words"
)

// This file has the checks for consumers and their workers.

func (f Facts) workers() (list []Holdup) {
	consumers := f.Consumers()
	if f.NATS != "" && f.Embedded { // the embedded server is unavailable, so report the pauses that are recorded in Postgres
		consumers = f.recorded
	}
	for _, c := range f.recorded { // a new server has no consumer for a stopped queue, so the queue's messages match no consumer
		if slices.ContainsFunc(f.Streams, func(s Stream) bool {
			return s.Name == c.Stream && (len(s.Untaken) > 0 || c.Removed) && !slices.ContainsFunc(s.Consumers, func(o Consumer) bool { return o.Name == c.Name })
		}) {
			consumers = append(consumers, c)
		}
	}
	for _, c := range consumers {
		held := c.Waiting + c.InHand
		waiting := "New messages stay in stream " + c.Stream + "."
		if held > 0 {
			waiting = waits(held, c.Oldest, "in stream "+c.Stream)
		}
		if jobs := f.Jobs(); f.Activity != nil && held > jobs.Waiting+jobs.Running+jobs.Retrying {
			waiting += " Some of them will not run on this consumer, for example because they were cancelled."
		}
		if c.Removed {
			waiting = "Its queue has been removed, but the pause will apply to any new queue that has one of its handlers."
		}
		switch {
		case c.Paused:
			list = append(list, f.orRemovedQueue(c, Holdup{
				Level: Stopped, Check: ConsumerPaused, Stream: c.Stream, Consumer: c.Name, What: "Consumer " + c.Name + " is paused" + f.until(f.At.Add(c.Resumes)) + ".",
				Why: f.whoPaused(c.Name) + waiting, Next: "Resume it with", Command: "jetbox resume consumer --stream " + c.Stream + " --consumer " + c.Name, Messages: held,
			}))
		case held > 0 && !f.Works(c) && f.isPast(c.Stream):
			list = append(list, Holdup{
				Level: Stopped, Check: NoWorker, Stream: c.Stream, Consumer: c.Name, What: "jetbox.yaml no longer declares stream " + c.Stream + ", which still has messages.",
				Why: waiting, Next: f.mover(c.Stream, c.Subjects), Command: startRelay, Messages: held,
			})
		case held > 0 && !f.Works(c):
			list = append(list, f.orMend(f.orSelectQueue(f.orRemoved(c, Holdup{
				Level: Stopped, Check: NoWorker, Stream: c.Stream, Consumer: c.Name, What: "No worker is processing " + words.Subjects(c.Subjects, c.Stream) + ".",
				Why:  waiting + " No worker is connected to consumer " + c.Name + ", or its workers are not responding.",
				Next: nextStartWorker, Command: startWorker, Messages: held,
			}), c.Subjects...)))
		case f.isStuck(c) && !f.hasOpenAnswer():
			list = append(list, Holdup{
				Level: Stopped, Check: WorkerStuck, Stream: c.Stream, Consumer: c.Name, What: "A worker for " + words.Subjects(c.Subjects, c.Stream) + " has received messages, but is not running any.",
				Why:  waiting + " The worker has crashed, or Postgres is rejecting its connections or queries.",
				Next: "Check the worker's log for the error", Messages: held,
			})
		}
	}
	return list
}

// isStuck reports whether a worker has received jobs from c, but has not run any for a while.
func (f Facts) isStuck(c Consumer) bool {
	return c.InHand > 0 && c.Oldest >= lasting && c.Stands >= f.ackTimeout() && !slices.Contains(f.Busy, c.Name) && len(f.Locks) == 0 && f.mayHoldJobs(c)
}

// mayHoldJobs reports whether the unacknowledged messages of c may be unfinished jobs. If a job is cancelled or retried early, its
// obsolete message stays unacknowledged until NATS redelivers it.
func (f Facts) mayHoldJobs(c Consumer) bool {
	return len(f.Activity) == 0 || slices.ContainsFunc(f.Activity, func(a Activity) bool { return c.Takes(a.Subject) && a.Lingering })
}

// ackTimeout returns how long a working consumer may go without acknowledging its oldest message. On a subject with a rule, a
// worker runs further messages for up to ten seconds before it acknowledges the first one.
func (f Facts) ackTimeout() time.Duration {
	if slices.ContainsFunc(f.Subjects, func(s SubjectStatus) bool { return s.AtWork > 0 }) {
		return lasting + 10*time.Second
	}
	return lasting
}

func (f Facts) untaken() (list []Holdup) {
	for _, s := range f.Streams {
		for _, u := range s.Refused {
			list = append(list, Holdup{
				Level: Stopped, Check: StreamRefuses, Stream: s.Name, Subject: u.Subject,
				What: "Stream " + s.Name + " does not accept " + u.Subject + ", because another program has set its subjects.",
				Why:  words.Count(u.Messages, "message is waiting", "messages are waiting") + " in Postgres.",
				Next: "To change the stream, " + s.Fix + ", and restart the relay", Messages: u.Messages,
			})
		}
		if len(s.Consumers) == 0 && !s.Past && len(s.Untaken) > 0 {
			list = append(list, f.orMend(f.orOtherStream(Holdup{
				Level: Stopped, Check: NoWorker, Stream: s.Name, What: "No worker is processing stream " + s.Name + ".",
				Why:  waits(s.Messages, s.Oldest, "in the stream") + " The stream has no consumer. A worker creates one when it starts.",
				Next: nextStartWorker, Command: startWorker, Messages: s.Messages,
			})))
			continue
		}
		for _, u := range s.Untaken {
			if f.hasOnlyObsoleteCopies(u.Subject) || slices.ContainsFunc(f.parked(), func(p Unhandled) bool { return p.Stream == s.Name && p.Subject == u.Subject }) {
				continue
			}
			wasHandled := slices.Contains(f.EverHandled, u.Subject)
			h := noHandler(s.Name, u.Subject, choose(wasHandled, "", s.meant(u.Subject)), u.Messages)
			if !f.isUnhandled(s.Name, u.Subject) { // the subject may be meant for a consumer that has not been created yet
				h.What, h.Why = "No consumer receives "+u.Subject+".", waits(u.Messages, 0, "in stream "+s.Name)
				if wasHandled {
					h.Next += ". If worker.subjects leaves the subject to another consumer, start that consumer instead"
				}
			}
			h = f.orSelectQueue(f.orStopped(h, "in stream "+s.Name), u.Subject)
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

// hasOnlyObsoleteCopies reports whether all messages of subject on the embedded server belong to running or finished jobs. A new leader
// republishes the jobs that the old leader is still running, even if their handler has been removed.
func (f Facts) hasOnlyObsoleteCopies(subject string) bool {
	return f.Embedded && slices.ContainsFunc(f.Activity, func(a Activity) bool { return a.Subject == subject && a.Waiting+a.Retrying == 0 })
}

// orOtherStream replaces the advice in h if all known workers read other streams, because another such worker would not help.
func (f Facts) orOtherStream(h Holdup) Holdup {
	if len(f.KnownHandlers) > 0 && !slices.ContainsFunc(f.KnownHandlers, func(k KnownHandler) bool { return k.Stream == h.Stream }) {
		h.Next, h.Command = "A worker reads only one stream. Start one whose jetbox.yaml sets worker.stream to "+h.Stream, ""
	}
	return h
}

// orSelectQueue replaces the advice in h if a running worker has a handler for one of subjects, but has excluded its
// queue with --queues.
func (f Facts) orSelectQueue(h Holdup, subjects ...string) Holdup {
	for _, d := range f.Daemons {
		for pattern, queue := range d.Details.Unselected {
			if !d.Dead() && streams.Overlap([]string{pattern}, subjects) {
				h.Next, h.Command = "The handler is in queue "+queue+", which no worker is running. Start a process with --queues "+queue, ""
				if slices.ContainsFunc(f.Consumers(), func(c Consumer) bool { return c.Queue == queue && f.Works(c) }) {
					h.Next = "The running workers disagree about whether this handler is in queue " + queue + ". Restart all workers with the same jetbox.yaml"
				}
				return h
			}
		}
	}
	return h
}

// meant looks for a typo. It returns a consumer's subject that is very similar to subject, or "" if there is none.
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

// mover returns the advice for moving messages to the stream that now has their subjects.
func (f Facts) mover(from string, subjects []string) string {
	for _, s := range f.Streams {
		if !s.Past && s.Name != from && streams.Overlap(s.Subjects, subjects) {
			return "Restart the relays with this jetbox.yaml to move the messages to stream " + s.Name
		}
	}
	return "Add " + words.Subjects(subjects, "its subjects") + " to a stream in jetbox.yaml, and restart the relays"
}

// orMend returns a more specific version of h if a worker has exited with an error or cannot work. Starting another worker
// would not help in that case.
func (f Facts) orMend(h Holdup) Holdup {
	for _, d := range f.Daemons {
		w := d.Details
		same := w.Stream == h.Stream && (w.Consumer == h.Consumer || h.Consumer == "")
		works := func(c Consumer) bool { return c.Stream == w.Stream && c.Name == w.Consumer && f.Works(c) }
		if same && w.Ended && !slices.ContainsFunc(f.Consumers(), works) {
			h.Why += " The last worker exited " + words.Ago(d.Silent) + ": " + strings.ReplaceAll(w.Trouble, "\n", "; ") + "."
			h.Next = "Fix the error, and restart the worker"
			return h
		}
		if same && d.IsReportingTrouble() && !slices.ContainsFunc(f.Consumers(), works) {
			h.Why += " A worker is running, but reports an error: " + strings.ReplaceAll(w.Trouble, "\n", "; ") + "."
			h.Next, h.Command = "Fix the error. The worker then recovers automatically", ""
			return h
		}
	}
	return h
}
