package holdups

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/jetboxhq/jetbox/internal/words"
)

// A subject's backlog is reported if it has at least largeBacklog messages, and the oldest has been waiting for backlogAge.
// Once it has delayed another subject for a minute, smallBacklog messages are enough.
const (
	largeBacklog = 1000
	smallBacklog = 20
	backlogAge   = 10 * time.Second
)

// backlogs finds subjects whose messages are waiting behind a much larger backlog of another subject in the same queue.
func (f Facts) backlogs() (list []Holdup) {
	for _, s := range f.Streams {
		for _, c := range s.Consumers {
			if s.Oldest < backlogAge || !f.Works(c) {
				continue
			}
			if h, ok := f.clearing(s, c); ok {
				list = append(list, h)
				continue
			}
			subjects := slices.DeleteFunc(slices.Sorted(maps.Keys(s.BySubject)), func(subject string) bool { return !c.Takes(subject) || f.isSkipped(s, subject) })
			slices.SortStableFunc(subjects, func(a, b string) int { return int(s.BySubject[b] - s.BySubject[a]) })
			if len(subjects) < 2 {
				continue
			}
			large, delayed := subjects[0], subjects[len(subjects)-1]
			if slices.ContainsFunc(f.Overdue, func(o Overdue) bool { return o.Consumer == c.Name && o.Subject != large && f.blocking(o) != nil }) {
				continue // the backlog is itself waiting behind hanging calls
			}
			n := s.BySubject[large]
			backlog := min(n, c.Waiting)
			if backlog >= largeBacklog && n >= 10*s.BySubject[delayed] || backlog >= smallBacklog && f.hasWaited(delayed, time.Minute) && n >= 3*s.BySubject[delayed] {
				list = append(list, Holdup{
					Level: Slow, Check: SharedQueue, Stream: s.Name, Consumer: c.Name, Subject: delayed, Messages: s.BySubject[delayed],
					What: "A backlog of " + large + " is delaying " + delayed + ".",
					Why:  fmt.Sprintf("They share a queue, in which %s messages on %s are waiting.", words.Number(n), large),
					Next: "Give " + large + " its own queue: in jetbox.yaml, add `queues: {bulk: {}}` under worker and `queue: bulk` to its handler",
				})
			}
		}
	}
	return list
}

// clearing reports whether jobs have been waiting behind a large backlog that the workers of c are removing without running it.
func (f Facts) clearing(s Stream, c Consumer) (h Holdup, ok bool) {
	var skipped int64
	var delayed []string
	for subject, n := range s.BySubject {
		switch {
		case !c.Takes(subject):
		case f.isSkipped(s, subject):
			skipped += n
		case f.hasWaited(subject, backlogAge):
			delayed, h.Messages = append(delayed, subject), h.Messages+n
		}
	}
	slices.Sort(delayed)
	h.Level, h.Check, h.Stream, h.Consumer = Slow, SharedQueue, s.Name, c.Name
	h.What = "Jobs on " + words.Subjects(delayed, "other subjects") + " share their queue with a backlog that is being cleared."
	h.Why = words.Number(skipped) + " messages in that queue are cancelled or paused, or have no handler."
	h.Next = "No action is needed. The workers remove these messages from the stream as they reach them"
	return h, len(delayed) > 0 && skipped >= max(largeBacklog, 10*h.Messages)
}

// isSkipped reports whether workers remove the messages of subject from s without running them.
func (f Facts) isSkipped(s Stream, subject string) bool {
	return f.PauseOf(subject, "") != nil || f.isFinished(subject) || f.isUnhandled(s.Name, subject)
}

// isFinished reports whether subject is known to have no waiting jobs. The stream's message count does not show this, because
// a stream keeps cancelled jobs until it has delivered them.
func (f Facts) isFinished(subject string) bool {
	return f.Activity != nil && !slices.ContainsFunc(f.Activity, func(a Activity) bool { return a.Subject == subject && a.Waiting > 0 })
}

// hasWaited reports whether a job of subject has been waiting for at least d.
func (f Facts) hasWaited(subject string, d time.Duration) bool {
	return slices.ContainsFunc(f.Activity, func(a Activity) bool { return a.Subject == subject && a.Oldest != nil && f.At.Sub(*a.Oldest) >= d })
}
