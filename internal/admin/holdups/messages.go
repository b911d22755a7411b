package holdups

import (
	"slices"
	"time"

	"github.com/jetboxhq/jetbox/internal/words"
)

// What is wrong with messages: errors that they share, keys and limits, and queues that grow.

// limits finds subjects that get more messages than their limits let through, where nothing else stops them.
func (f Facts) limits() (list []Holdup) {
	if len(f.relay())+len(f.broker())+len(f.workers())+len(f.untaken()) > 0 {
		return nil
	}
	for _, s := range f.Subjects {
		if s.LimitedFor < 5*time.Second {
			continue
		}
		h := Holdup{
			Level: Slow, Check: Limited, Subject: s.Pattern, What: s.Pattern + " gets more messages than its limits let through: " + s.Rules() + ".",
			Why:  words.Capped(s.Waiting, SubjectCap) + choose(s.Waiting == 1, " message waits", " messages wait") + ", the oldest for " + words.Span(s.LimitedFor) + ".",
			Next: "Raise a limit in jetbox.yaml or jetbox.subject, if your systems can take the load", Messages: s.Waiting,
		}
		if s.AtOnce+s.AtOncePerKey > 0 && 2*s.Unanswered > s.AtWork {
			h.What = "The concurrency limit of " + s.Pattern + " is used up by " + words.Count(s.Unanswered, "message that is", "messages that are") + " waiting for an answer."
			h.Next = "Check why the service that should answer has not done so, or cancel the unanswered messages"
		}
		list = append(list, h)
	}
	return list
}

// missed finds ordered subjects with messages that could go and do not, where nothing else stops them.
func (f Facts) missed() (list []Holdup) {
	if len(f.relay())+len(f.broker())+len(f.behind()) > 0 {
		return nil
	}
	for _, s := range f.Subjects {
		if s.MissedFor >= time.Minute {
			list = append(list, Holdup{
				Level: Stopped, Check: Missed, Subject: s.Pattern, What: "A key of " + s.Pattern + " stands still, and nothing holds it up.",
				Why:  "Its first message is due for " + words.Span(s.MissedFor) + ". The relay looks at each key again by itself, a thousand every few seconds.",
				Next: "Read the relay's log: an error keeps it from giving turns, such as a lock on jetbox.subject", Messages: s.Waiting,
			})
		}
	}
	return list
}

func (f Facts) transactions() (list []Holdup) {
	for _, t := range f.Transactions {
		list = append(list, Holdup{
			Level: Slow, Check: OldTransaction, What: "A transaction of " + t.Owner + " is open for " + words.Span(t.Age) + ".",
			Why: "What it wrote to the outbox is published after its COMMIT.", Next: "End it", Command: t.End,
		})
	}
	return list
}

// behind finds a relay that leads and does not keep up, for a reason that only it knows.
func (f Facts) behind() []Holdup {
	o := f.Outbox
	stuck := func(s Stream) bool { return s.Gone || s.Full }
	if o.Leader == "" || o.PausedUntil != nil || f.NATS != "" || o.OldestPendingAge < time.Minute || slices.ContainsFunc(f.Streams, stuck) {
		return nil
	}
	return []Holdup{{
		Level: Slow, Check: Behind, What: "The relay is behind.", Why: f.pending(""), Next: "Look at the relay's log", Messages: o.Pending,
	}}
}

// growth compares the queues with those of some minutes ago.
func (f Facts) growth() (list []Holdup) {
	before := f.ago(5 * time.Minute)
	if before == nil {
		return nil
	}
	if o := f.Outbox; o.Leader != "" && o.PausedUntil == nil && f.NATS == "" && grows(before.Pending, o.Pending) {
		list = append(list, Holdup{
			Level: Slow, Check: Growing, What: "More messages come in than the relay publishes.",
			Why: grown(before.Pending, o.Pending), Next: "Look at the relay's log, and at how fast NATS stores", Messages: o.Pending,
		})
	}
	for _, s := range f.Streams {
		if now := s.Waiting(); slices.ContainsFunc(s.Consumers, f.Works) && grows(before.Waiting[s.Name], now) {
			list = append(list, Holdup{
				Level: Slow, Check: Growing, Stream: s.Name, What: "More messages come in than the workers of stream " + s.Name + " do.",
				Why: grown(before.Waiting[s.Name], now), Next: "Start more workers, or give them a higher concurrency", Command: startWorker, Messages: now,
			})
		}
	}
	return list
}

// grows tells a queue that grows from one that comes and goes.
func grows(before, now int64) bool { return now >= 1000 && now > before+before/5 }

func grown(before, now int64) string {
	return words.Number(before) + " waited some minutes ago, and " + words.Number(now) + " wait now."
}
