package holdups

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/internal/deadletter"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/words"
)

// LongWait is the retry delay above which a message is expected to run earlier than scheduled. A busy handler is probed more
// often than this, and the waiting messages are retried as soon as it completes any message.
const LongWait = 5 * time.Minute

// failures finds errors that several messages have in common, and errors that a single message keeps getting.
func (f Facts) failures() (list []Holdup) {
	groups := slices.DeleteFunc(f.mergeFailing(f.Failing), func(g Failing) bool { return g.Messages < many && !away(g.Newest) && f.lasts(g) < lasting })
	for i, g := range groups {
		if i == 3 && len(groups) > 4 {
			return append(list, otherFailures(groups[i:]))
		}
		h := f.failure(g)
		if f.hasRecovered(g) && !f.hasLostHandler(g) && !f.lacksWorker(g) {
			h = f.recovery(g)
		}
		h.Level, h.Consumer, h.Messages, h.Error, h.Example = Slow, g.Consumer, g.Messages, g.Error, g.Example.String()
		if len(g.Subjects) == 1 {
			h.Subject = g.Subjects[0]
		}
		switch {
		case f.hasLostHandler(g):
			h.Next, h.Command = "Consumer "+g.Consumer+" no longer has a handler for "+h.Subject+". Deploy the handler again, or cancel the messages with jetbox cancel", ""
		case f.lacksWorker(g):
			h.Next = "Retries resume when a worker with their handler is running. Inspect an example"
		case strings.HasPrefix(g.Newest, deadletter.Unfinished) && !g.Waits:
			h.Next = "Each worker runs these messages one at a time, to find out whether one of them causes the crashes. Check the workers' logs, and inspect an example"
			h.Command = "jetbox show " + h.Example
		}
		list = append(list, h)
	}
	return list
}

// hasRecovered reports whether the successes since the last failure of g show that its cause is gone. They do if the error affected all
// messages, or if all retries are due and only a limit is delaying them.
func (f Facts) hasRecovered(g Failing) bool {
	affectsAll := (away(g.Newest) || g.Waits) && len(g.Keys) == 0
	return g.Done.Messages > 0 && !f.isPartlyPaused(g) && (affectsAll || f.isOverdue(g) && f.isLimited(g))
}

// otherFailures summarizes the groups that are not reported individually.
func otherFailures(groups []Failing) Holdup {
	h := Holdup{Level: Slow, Check: OneError, Next: "List them", Command: "jetbox list --status retrying"}
	var subjects []string
	for _, g := range groups {
		h.Messages, subjects = h.Messages+g.Messages, append(subjects, g.Subjects...)
	}
	h.What = "There are " + words.Number(int64(len(groups))) + " more errors."
	h.Why = words.Count(h.Messages, "message", "messages") + " on " + words.Subjects(slices.Compact(slices.Sorted(slices.Values(subjects))), "other subjects") + " will be retried."
	return h
}

// hasLostHandler reports whether the handler of g's only subject was removed after its messages had failed.
func (f Facts) hasLostHandler(g Failing) bool {
	if len(g.Subjects) != 1 || slices.ContainsFunc(f.KnownHandlers, func(k KnownHandler) bool { return streams.Covers(k.Pattern, g.Subjects[0]) }) {
		return false
	}
	return streams.AnyCovers(f.Removed, g.Subjects[0]) || slices.ContainsFunc(f.Unhandled, func(u Unhandled) bool { return u.Subject == g.Subjects[0] }) ||
		slices.ContainsFunc(f.Consumers(), func(c Consumer) bool { return c.Name == g.Consumer }) &&
			!slices.ContainsFunc(f.Consumers(), func(c Consumer) bool { return c.Takes(g.Subjects[0]) })
}

// lacksWorker reports whether no running worker can retry the messages of g.
func (f Facts) lacksWorker(g Failing) bool {
	return slices.ContainsFunc(f.Unhandled, func(u Unhandled) bool { return slices.Equal(g.Subjects, []string{u.Subject}) }) ||
		slices.ContainsFunc(f.Consumers(), func(c Consumer) bool { return c.Name == g.Consumer && !c.Paused && !f.Works(c) })
}

// mergeFailing combines the groups that differ only in their subject, and sorts the result by size. A subject that has recovered
// or is paused is not combined with a subject that is still failing. A group whose handler was removed or is busy for particular keys
// is never combined, and a group that is deferred for a long time is not combined with a group whose failures count as attempts.
func (f Facts) mergeFailing(groups []Failing) (merged []Failing) {
	for _, g := range groups {
		i := slices.IndexFunc(merged, func(m Failing) bool {
			return m.Consumer == g.Consumer && m.Error == g.Error && (m.Done.Messages > 0) == (g.Done.Messages > 0) && !m.isThrottled() && !g.isThrottled() &&
				(m.Waits == g.Waits || !m.isAsleep() && !g.isAsleep()) && f.isPaused(m) == f.isPaused(g) && !f.hasLostHandler(m) && !f.hasLostHandler(g) &&
				(g.Done.Messages == 0 || !isStillFailing(groups, g.Error)) // the advice for a partial recovery selects a single subject
		})
		if i < 0 {
			merged = append(merged, g)
			continue
		}
		m := &merged[i]
		m.Subjects = slices.Compact(slices.Sorted(slices.Values(slices.Concat(m.Subjects, g.Subjects))))
		m.Messages, m.Done.Messages, m.Waits = m.Messages+g.Messages, m.Done.Messages+g.Done.Messages, m.Waits && g.Waits
		m.Sleeps = m.Sleeps || g.Sleeps
		m.Mixed = m.Mixed || g.Mixed || service(m.Newest) != service(g.Newest)
		if g.Last.After(m.Last) {
			m.Last, m.Uncalled, m.Newest, m.Response = g.Last, g.Uncalled, g.Newest, g.Response
		}
		if g.Since.Before(m.Since) {
			m.Since = g.Since
		}
		if g.Until != nil && (m.Until == nil || g.Until.After(*m.Until)) {
			m.Until = g.Until
		}
	}
	slices.SortStableFunc(merged, func(a, b Failing) int { return cmp.Compare(b.Messages, a.Messages) })
	return merged
}

// isOverdue reports whether all retries of g have been due for a while, so that something other than the error is delaying them.
func (f Facts) isOverdue(g Failing) bool { return g.Until != nil && f.At.Sub(*g.Until) > lasting }

// isLimited reports whether a limit is delaying messages on the subjects of g.
func (f Facts) isLimited(g Failing) bool {
	return f.Outbox.PausedUntil == nil && slices.ContainsFunc(f.Subjects, func(s SubjectStatus) bool { return s.LimitedFor > 0 && g.isUnder(s) })
}

// isAsleep reports whether messages in g have been deferred with a long delay. They are retried early if their handler recovers.
func (g Failing) isAsleep() bool {
	return g.Waits && g.Until != nil && g.Until.Sub(g.Last) > LongWait
}

// isStillFailing reports whether one of the groups has not recovered from the given error.
func isStillFailing(groups []Failing, text string) bool {
	return slices.ContainsFunc(groups, func(g Failing) bool { return g.Error == text && g.Done.Messages == 0 })
}

// lasts returns how long a group has been failing. For a busy handler, only the last response is recorded, so the duration is
// measured from the timestamp in the message's ID.
func (f Facts) lasts(g Failing) time.Duration {
	if g.Waits && g.Example.Version() == 7 {
		return f.At.Sub(time.Unix(g.Example.Time().UnixTime()))
	}
	return f.At.Sub(g.Since)
}

// outlook returns a clause that says what happens next to the messages of g, such as " and will be retried within 5 s".
func (f Facts) outlook(g Failing) string {
	again := " and will be retried"
	// A worker creates a dead letter as soon as the last attempt fails, so these messages can be out of attempts only after a crash or an answer.
	proviso := choose(g.Waits || called(g.Newest) != "", "", ", if any attempts are left")
	switch {
	case strings.HasPrefix(g.Newest, "the answer is final: "):
		again = " and will become " + choose(g.Messages == 1, "a dead letter", "dead letters") + " as soon as a worker with the handler is available"
	case f.hasLostHandler(g):
		again += " if the handler is deployed again"
	case f.isPaused(g):
		again += " after the pause of " + choose(g.Messages == 1, "its", "their") + " subject" + proviso
	case slices.ContainsFunc(f.Consumers(), func(c Consumer) bool { return c.Paused && slices.ContainsFunc(g.Subjects, c.Takes) }):
		again += " when the consumer is resumed" + proviso
	case f.Outbox.PausedUntil != nil:
		again += ", but retries with long delays wait until the relay is resumed"
	case f.isPartlyPaused(g):
		again += ", but paused messages wait until their pause ends"
	case g.Until == nil || !g.Until.After(f.At):
	case (g.Waits || g.Sleeps) && g.Messages > 1 && g.Until.Sub(f.At) > LongWait:
		again += " as soon as one of them succeeds"
	default:
		again += " within " + words.Span(g.Until.Sub(f.At))
	}
	return again
}

// failure describes a group of failing messages.
func (f Facts) failure(g Failing) Holdup {
	again := f.outlook(g)
	subjects := words.Subjects(g.Subjects, "A subject")
	messages := choose(f.MoreRetrying, "At least ", "") + words.Count(g.Messages, "message", "messages")
	automatic := choose(g.Messages == 1, ". The retry is automatic", ". Retries are automatic")
	if g.Until != nil && g.Until.Sub(f.At) > time.Minute && !f.isPaused(g) {
		automatic += ", and jetbox retry ends the wait early"
	}
	h := Holdup{
		Check: OneError, What: subjects + choose(len(g.Subjects) > 1, " are failing", " is failing") + " with the same error.",
		Why:  messages + " failed with “" + g.Newest + "”" + again + ".",
		Next: f.remedyFor(g) + automatic + choose(g.Messages == 1, ". Inspect the message", ". Inspect an example"), Command: "jetbox show " + g.Example.String(),
	}
	if g.Waits {
		h.Why = messages + choose(g.Messages == 1, " was", " were") + " deferred because of “" + g.Newest + "”" + again + "."
	}
	if what := service(g.Newest); what != "" {
		h.What = what
		h.Why = messages + " on " + subjects + choose(g.Messages == 1, " is waiting", " are waiting") + " for it (for up to " + words.Span(f.At.Sub(g.Since)) + ")" + again +
			choose(g.Mixed, ". Their errors vary. The latest is: ", ". Error: ") + g.Newest + "."
	}
	h.Why += responded(g.Response, g.Messages)
	if g.Uncalled {
		h.Why += " This error is from an earlier call, and newer messages were deferred without a call."
	} else if age := f.At.Sub(g.Last); age > lasting {
		h.Why += " The last failure was " + words.Ago(age) + "." +
			choose(g.Done.Messages == 0 && (f.isPaused(g) || f.isOverdue(g)), " No retry has finished since then, so the error may be out of date.", "")
	}
	if g.Waits {
		h.Check = HandlerWaits
		if service(g.Newest) == "" {
			h.What = subjects + choose(len(g.Subjects) > 1, " are waiting for their handlers to recover.", " is waiting for its handler to recover.")
		}
		h.Why += " This does not count as an attempt."
	}
	if g.isThrottled() {
		h.What = "The handler of " + subjects + " is busy for " + nameKeys(g.Keys) + "."
	}
	if i := slices.IndexFunc(f.Subjects, func(s SubjectStatus) bool { return s.Ordered && s.Waiting > g.Messages && g.isUnder(s) }); i >= 0 {
		h.Why += " The rule for " + f.Subjects[i].Pattern + " is ordered, so later messages with the same key have to wait too."
	}
	if g.Done.Messages > 0 {
		h.Why += " Other messages on " + subjects + " have succeeded since then."
	}
	return h
}

// isPaused reports whether all subjects of g are paused.
func (f Facts) isPaused(g Failing) bool {
	return len(g.Subjects) > 0 && !slices.ContainsFunc(g.Subjects, func(subject string) bool { return f.PauseOf(subject, "") == nil })
}

// isPartlyPaused reports whether a pause may apply to some messages of g.
func (f Facts) isPartlyPaused(g Failing) bool {
	return len(g.Subjects) > 0 && slices.ContainsFunc(f.SubjectPauses, func(p SubjectPause) bool { return streams.Overlap([]string{p.Pattern}, g.Subjects) })
}

// recovery reports that the cause of a group's failures is gone, and estimates when its messages will be processed.
func (f Facts) recovery(g Failing) Holdup {
	subjects := words.Subjects(g.Subjects, "A subject")
	h := Holdup{
		Check: OneError, What: subjects + choose(len(g.Subjects) > 1, " are working", " is working") + " again.", Why: "The remaining message will be processed",
		Next: "No action is needed. To retry " + choose(g.Messages == 1, "it", "them") + " now", Command: "jetbox retry --error " + words.Quoted(g.Error),
	}
	if host := called(g.Newest); isStillFailing(f.Failing, g.Error) {
		h.Command += " --subject " + words.Quoted(g.Subjects[0])
	} else if host != "" && !slices.ContainsFunc(f.Failing, func(o Failing) bool { return called(o.Newest) == host && !f.hasRecovered(o) }) {
		h.What = host + " is working again."
	}
	if g.Waits {
		h.Check = HandlerWaits
	}
	if g.Messages > 1 {
		h.Why = choose(f.MoreRetrying, "At least "+words.Number(g.Messages)+" remaining", "The remaining "+words.Number(g.Messages)) + " messages will be processed"
	}
	if f.isLimited(g) {
		h.Why, h.Next, h.Command = h.Why+" as fast as the subject's limits allow.", "No action is needed", ""
	} else if left := f.follows(g); left > 0 {
		h.Why += " within " + words.Span(left) + "."
	} else {
		h.Why += " at the next retry."
	}
	return h
}

// follows returns an upper bound for the time until all messages of a group are done, or zero if there is no estimate. In the worst
// case they are all due at g.Until and are processed one at a time, at the rate that has been observed since the last failure. There
// is no estimate if the consumer has a backlog of other messages.
func (f Facts) follows(g Failing) time.Duration {
	queues := slices.ContainsFunc(f.Consumers(), func(c Consumer) bool { return c.Name == g.Consumer && c.Waiting > 0 })
	if f.NATS != "" || queues || g.Until == nil || !g.Until.After(f.At) {
		return 0
	}
	each := f.At.Sub(g.Done.First) / time.Duration(g.Done.Messages)
	return (g.Until.Sub(f.At) + time.Duration(g.Messages)*each).Truncate(time.Second) + time.Second
}
