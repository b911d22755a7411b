package holdups

import (
	"cmp"
	"slices"
	"time"

	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/words"
)

// This file has the checks for limits, stalled keys, old transactions and growing backlogs.

// limits reports subjects whose backlog is waiting for their limits, unless another problem explains the backlog.
func (f Facts) limits() (list []Holdup) {
	changesRule := func(t Transaction) bool { return t.Table == "subject" }
	if len(f.relay())+len(f.broker()) > 0 || slices.ContainsFunc(f.Transactions, changesRule) {
		return nil
	}
	stopped := f.stoppedSubjects()
	for _, s := range f.Subjects {
		if s.LimitedFor < 5*time.Second || len(stopped) > 0 && streams.Overlap(stopped, []string{s.Pattern}) || f.waitsForHandler(s) {
			continue
		}
		h := Holdup{
			Level: Slow, Check: Limited, Subject: s.Pattern, What: "The backlog of " + s.Pattern + " is waiting for its limits: " + s.Rules() + ".",
			Why:  words.Capped(s.Waiting, SubjectCap) + choose(s.Waiting == 1, " message is waiting", " messages are waiting") + ", and the oldest has been due for at least " + words.Span(s.LimitedFor) + ".",
			Next: "Raise the limit in jetbox.yaml or jetbox.subject, if your systems can handle the load", Messages: s.Waiting,
		}
		if s.AtOnce+s.AtOncePerKey > 0 && 2*s.Unanswered > s.AtWork {
			h.What = "The concurrency limit of " + s.Pattern + " is used up by " + words.Count(s.Unanswered, "message that is", "messages that are") + " waiting for an answer."
			h.Next = "Check why the service that should answer has not done so, or cancel the unanswered messages"
		} else if consumer := f.busyConsumer(s); consumer != "" && f.isParking(s) {
			h.What = "The backlog of " + s.Pattern + " is moving from the stream to Postgres, because those messages were published before the rule was added."
			h.Consumer, h.Next = consumer, "No action is needed. The jobs will resume when the move has finished"
		} else if consumer != "" {
			h.What = "The limit of " + s.Pattern + " is used up by " + words.Count(s.Unstarted, "message that is", "messages that are") + " waiting behind other jobs of consumer " + consumer + "."
			h.Check, h.Consumer, h.Next = SharedQueue, consumer, "Add capacity to that consumer's queue, or give the handlers of "+s.Pattern+" their own queue"
		} else if s.PerSecond > 0 && s.Unstarted >= max(1, int64(s.PerSecond)) && s.AtWork > s.Unstarted {
			h.What = "The backlog of " + s.Pattern + " is waiting for running jobs to finish, and is not reaching its rate limit."
			h.Check, h.Next, h.Command = HandlerSlow, "Check whether the running jobs are hanging", "jetbox list --status running"
		}
		list = append(list, h)
	}
	return list
}

// busyConsumer returns the consumer whose backlog is delaying most of the messages that hold a turn under the rule s, or "" if there
// is no such consumer.
func (f Facts) busyConsumer(s SubjectStatus) (name string) {
	largest := s.AtWork
	for _, c := range f.Consumers() {
		if n := c.Waiting + c.InHand; 2*s.Unstarted > s.AtWork && n > largest && streams.Overlap(f.SubjectsOf(c), []string{s.Pattern}) {
			name, largest = c.Name, n
		}
	}
	return name
}

// isParking reports whether the streams contain far more messages under the rule s than the number that hold a turn. Workers move
// the messages without a turn to Postgres, and the messages that hold a turn wait behind them in the stream.
func (f Facts) isParking(s SubjectStatus) bool {
	var n int64
	for _, stream := range f.Streams {
		for subject, messages := range stream.BySubject {
			if streams.Covers(s.Pattern, subject) {
				n += messages
			}
		}
	}
	return n > 2*s.AtWork+100
}

// stoppedSubjects returns the subject patterns that no worker is receiving.
func (f Facts) stoppedSubjects() (patterns []string) {
	consumers := f.Consumers()
	for _, h := range slices.Concat(f.workers(), f.untaken()) {
		if i := slices.IndexFunc(consumers, func(c Consumer) bool { return c.Stream == h.Stream && c.Name == h.Consumer }); i >= 0 && len(consumers[i].Subjects) > 0 {
			patterns = append(patterns, consumers[i].Subjects...)
		} else if i >= 0 || h.Check != ConsumerPaused { // a paused consumer that does not exist has no subjects
			patterns = append(patterns, cmp.Or(h.Subject, ">"))
		}
	}
	return patterns
}

// missed reports ordered subjects with messages that are ready but are not being published, unless another problem explains that.
func (f Facts) missed() (list []Holdup) {
	if len(f.relay())+len(f.broker())+len(f.behind()) > 0 {
		return nil
	}
	for _, s := range f.Subjects {
		if s.MissedFor >= time.Minute {
			list = append(list, Holdup{
				Level: Stopped, Check: Missed, Subject: s.Pattern, What: "The messages of one key on " + s.Pattern + " are stalled, although nothing is blocking them.",
				Why:  "The first message has been due for " + words.Span(s.MissedFor) + ". The relay rechecks all keys automatically, about a thousand every few seconds.",
				Next: "Check the relay's log for errors, such as a lock on jetbox.subject", Messages: s.Waiting,
			})
		}
	}
	return list
}

// uncommitted maps a table to the effect of an open transaction that has written to it.
var uncommitted = map[string]string{
	"outbox":    "The messages that it wrote to the outbox are not published until it commits.",
	"scheduled": "It has added or cancelled scheduled jobs, which cannot start until the transaction ends.",
	"repeat":    "It has written to jetbox.repeat. If it has changed a schedule, that schedule does not run until the transaction ends.",
	"awaited":   "It has called jetbox.answer, so the job cannot finish until the transaction ends. If the job has started, it occupies one of the worker's call slots meanwhile.",
	"subject":   "It has written to jetbox.subject. If it has changed a rule, the jobs under that rule wait until the transaction ends.",
}

func (f Facts) transactions() (list []Holdup) {
	for _, t := range f.Transactions {
		list = append(list, Holdup{
			Level: Slow, Check: OldTransaction, What: "A transaction of " + t.Owner + choose(t.Age == 0, " is still open.", " has been open for "+words.Span(t.Age)+"."),
			Why: uncommitted[t.Table], Next: "Commit it, or abort it with", Command: t.End,
		})
	}
	return list
}

// behind reports a leader that is falling behind for a reason that is not visible in the facts.
func (f Facts) behind() []Holdup {
	o := f.Outbox
	stuck := func(s Stream) bool { return s.Gone || s.Full }
	if o.Leader == "" || o.PausedUntil != nil || f.NATS != "" || o.OldestPendingAge < time.Minute || slices.ContainsFunc(f.Streams, stuck) {
		return nil
	}
	return []Holdup{{
		Level: Slow, Check: Behind, What: "The relay is falling behind.", Why: f.pending(""), Next: "Check the relay's log", Messages: o.Pending,
	}}
}

// growth reports backlogs that have grown over the last five minutes.
func (f Facts) growth() (list []Holdup) {
	before := f.ago(5 * time.Minute)
	if before == nil {
		return nil
	}
	if o := f.Outbox; o.Leader != "" && o.PausedUntil == nil && f.NATS == "" && grows(before.Pending, o.Pending) {
		list = append(list, Holdup{
			Level: Slow, Check: Growing, What: "Messages are arriving faster than the relay can publish them.",
			Why: grown(before.Pending, o.Pending), Next: "Check the relay's log and the write latency of NATS", Messages: o.Pending,
		})
	}
	for _, s := range f.Streams {
		if now := s.Waiting(); slices.ContainsFunc(s.Consumers, f.Works) && grows(before.Waiting[s.Name], now) {
			list = append(list, Holdup{
				Level: Slow, Check: Growing, Stream: s.Name, What: "Messages are arriving faster than the workers of stream " + s.Name + " can process them.",
				Why: grown(before.Waiting[s.Name], now), Next: "Raise the workers' concurrency, or start more workers", Command: startWorker, Messages: now,
			})
		}
	}
	return list
}

// grows distinguishes a growing backlog from one that only fluctuates.
func grows(before, now int64) bool { return now >= 1000 && now > before+before/5 }

func grown(before, now int64) string {
	return words.Number(before) + " messages were waiting a few minutes ago, and " + words.Number(now) + " are waiting now."
}
