package differential

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	// slack is how long an operator's action may take to reach a handler, and how late the endpoint may notice a call's end.
	slack = 2 * time.Second
	// recovery is how long after a crash jetbox may still be electing a leader and waiting for ack_wait.
	recovery = 6 * time.Second
	// The model test's jetbox.yaml has these settings.
	maxAttempts  = 3
	capacity     = 4 // concurrent calls per process and queue
	drainTimeout = 3 * time.Second
)

// violation is a way in which a history breaks the specification.
type violation struct {
	kind    string // the rule's number, and a fixed description
	example string
}

// reporter records a violation of a rule. The job may be nil.
type reporter func(what string, j *job, details ...any)

// specification lists the rules. README.md states them in prose.
var specification = []func(*history, reporter){
	endsOnceAndFinally, failsOnlyThroughItsHandler, neverRunsTwice, staysCancelledOrPaused,
	obeysOrderAndLimits, runsWhenItMay, viewsAgree, statusReportsStuckJobs, sparesTheApplication, keepsItsLeader, servesTheMostUrgent,
	deliversEachEventOnce,
}

// check returns one violation of each kind that the history has.
func check(h *history) (found []violation) {
	for i, rule := range specification {
		rule(h, func(what string, j *job, details ...any) {
			v := violation{kind: fmt.Sprintf("rule %d: %s", i+1, what), example: fmt.Sprint(details)}
			if !shows(found, v.kind) && (j == nil || !j.expired()) {
				if j != nil {
					v.example += "\n" + j.describe()
				}
				found = append(found, v)
			}
		})
	}
	return found
}

// endsOnceAndFinally checks rule 1.
func endsOnceAndFinally(h *history, report reporter) {
	for _, j := range h.jobs {
		if j.subject == publishedSubject {
			continue
		}
		for i := 1; i < len(j.seen); i++ {
			was, is := j.seen[i-1], j.seen[i]
			if final(was.status) && is.status != was.status && (was.status != dead || !h.happened(span{was.at, is.at}.widened(slack, 0), j, redrive, discard, cancel)) {
				report("an ending is not final", j, was.status, "became", is.status)
			}
		}
		if runs := where(j.runs, func(r run) bool { return r.began.After(j.correctedAt) }); !j.correctedAt.IsZero() && j.handler.via != viaSQL && len(runs) > 0 {
			if slices.ContainsFunc(runs, func(r run) bool { return !r.corrected }) || runs[0].cursor != "" && !h.happened(span{j.sent, runs[0].from}, nil, kill) {
				report("a corrected job runs with its old payload or cursor", j)
			}
		}
		if s, died := j.sighted(dead); died && j.expires != 0 && s.changed > j.expires+slack {
			report("an expired job becomes a dead letter", j, s.reason)
		}
		if what := wrongEnding(h, j); what != "" {
			report(what, j)
		} else if what := wrongNextStep(h, j); what != "" {
			report(what, j)
		}
	}
}

// wrongEnding compares a job's ending with what its handler, the application and the operator did.
func wrongEnding(h *history, j *job) string {
	ending, life := j.ending(), span{j.origin, forever}
	completed := j.count(succeeded, declined) > 0 && !j.handler.later
	answered := slices.ContainsFunc(j.answers, func(a answer) bool { return !a.failure })
	switch {
	case !final(ending):
		return "a job does not end"
	case answered && ending != done && !j.answers[0].failure:
		return "a committed answer does not finish its job"
	case j.handler.via == viaSQL && j.count(succeeded, declined) > 1:
		return "an effect is duplicated"
	case j.handler.via == viaSQL && completed && ending != done:
		return "a job whose effect is committed is not done"
	case ending == done && !completed && !answered:
		return "a job is done although its handler did not finish it"
	case ending == cancelled && !slices.ContainsFunc(h.twins(j), func(o *job) bool { return h.happened(span{min(o.sent, life.from), forever}, o, cancel, discard) }):
		return "a job is cancelled although nobody selected it"
	case ending == expired && (j.expiresAt().IsZero() || j.expiresAt().After(time.Now())):
		return "a job expires although its time has not passed"
	case ending == merged && workIsLost(h, j):
		return "the work of a merged job is lost"
	}
	for _, a := range j.answers {
		if again, ok := find(j.runs, func(r run) bool { return r.from > a.at+slack }); ok && !h.happened(span{a.at, again.from}, j, redrive) && !h.crashed(span{j.sent, again.from}) {
			return "a job runs again after its final answer"
		}
	}
	return ""
}

// workIsLost reports whether nothing ran in the place of a merged job, although nobody cancelled that work.
func workIsLost(h *history, j *job) bool {
	twins := h.twins(j)
	if j != twins[len(twins)-1] {
		return false // the run that covers the newest job covers the older ones too
	}
	for _, o := range twins {
		replaced := o != j && j.messages.longest > 0 && o.messages.longest > 0
		for _, e := range h.events {
			if e.verb == cancel && e.filter.selects(o) && (e.filter.payload == "" || !replaced || e.from < j.sent+slack) {
				return false
			}
		}
		if _, died := o.sighted(dead); died || o.failsUnseen() || len(o.answers) > 0 || o.ranDuring(span{j.sent - slack, forever}) {
			return false
		}
	}
	return true
}

// The subjects of the next steps of every handler.
const (
	thenSubject       = "jobs.run.then"
	onDeclinedSubject = "jobs.run.on-declined"
	onDeadSubject     = "jobs.run.on-dead"
)

// wrongNextStep compares the next steps that ran with the job's ending.
func wrongNextStep(h *history, j *job) string {
	if j.members != nil || j.subject == backlogSubject || slices.ContainsFunc(h.twins(j), func(o *job) bool { return o.messages.longest > 0 }) {
		return "" // a batch's final job and the backlog have no steps, and a debounced job passes on the name of another job
	}
	_, died := j.sighted(dead)
	wasDeclined := (j.handler.does == declines || j.count(declined) > 0) && len(j.answers) == 0
	life := span{j.sent, forever}
	for subject, want := range map[string]bool{thenSubject: j.ending() == done && !wasDeclined, onDeclinedSubject: j.ending() == done && wasDeclined, onDeadSubject: died} {
		steps := where(j.steps, func(c call) bool { return c.subject == subject })
		switch {
		case len(steps) > 1:
			return "a next step runs twice"
		case len(steps) == 1 && !want && (subject != onDeadSubject || !h.happened(life, j, redrive, discard, cancel) || j.count(failed, postponed, rejected) == 0 && !j.failsUnseen()):
			return "a next step does not match the ending"
		case len(steps) == 0 && want && !h.happened(life, &job{subject: subject, key: j.key, name: j.name}, cancel) && (subject != onDeadSubject || diedOfItsOwn(j)):
			return "a next step is missing"
		}
	}
	if slices.ContainsFunc(j.steps, func(c call) bool { return !c.hasTenant }) {
		return "a next step loses the job's headers"
	}
	return ""
}

// diedOfItsOwn reports whether the job's own failures justify a dead letter.
func diedOfItsOwn(j *job) bool {
	isLimited := j.handler.maxAttempts > 0 // no script lasts for a day
	return j.count(rejected) > 0 || isLimited && (j.count(failed, postponed) >= maxAttempts || j.failsUnseen() && j.handler.does != flaky) ||
		slices.ContainsFunc(j.answers, func(a answer) bool { return a.failure })
}

// untilRecorded returns the time from the start of r until its failure can be recorded, which has to wait for an open cancellation of j.
func untilRecorded(h *history, j *job, r run) span {
	s := r.span
	for _, e := range h.events {
		if e.verb == cancelInTransaction && e.filter.selects(j) && e.overlaps(r.span) {
			s.to = max(s.to, e.to)
		}
	}
	return s
}

// failsOnlyThroughItsHandler checks rule 2: a job uses an attempt when its own handler fails, except in the cases that the rule
// lists, and never otherwise.
func failsOnlyThroughItsHandler(h *history, report reporter) {
	for _, j := range h.jobs {
		if s, died := j.sighted(dead); died && !diedOfItsOwn(j) && (j.handler.maxAttempts == 0 || !h.crashed(span{j.sent, s.changed})) {
			report("a job becomes a dead letter without failing", j, s.reason)
		}
		// A failure may go uncounted if its process was stopping.
		failures, counted := 0, 0
		for _, r := range j.runs {
			if life := (span{j.sent, r.from}); j.failsUnseen() || len(j.answers) > 0 || h.crashed(life) || h.happened(life, j, redrive) {
				break
			}
			switch {
			case r.attempt > failures+1:
				report("a job loses an attempt without failing", j)
			case r.attempt < counted+1:
				report("a job's failed attempts are forgotten", j)
			case counted > 0 && j.handler.does == savesCursor && r.cursor == "":
				report("a job's cursor is lost", j)
			}
			if r.outcome == failed || r.outcome == postponed || r.outcome == rejected {
				if failures++; !h.happened(untilRecorded(h, j, r), nil, stopProcess, passDays) {
					counted++
				}
			}
		}
	}
}

// neverRunsTwice checks rule 3.
func neverRunsTwice(h *history, report reporter) {
	for _, j := range h.jobs {
		for i, r := range j.runs {
			if r.outcome == interrupted && j.handler.via == viaCommand && !strings.HasPrefix(r.process, goProgram) && !r.terminated && r.to-r.from > slack && !h.crashed(r.span) {
				report("a command is killed without SIGTERM", j)
			}
			if i+1 == len(j.runs) {
				continue
			}
			// After a Postgres restart, a call may be repeated only if it is still running.
			next := j.runs[i+1]
			if both := (span{r.from, next.from}); h.killed(both) || h.crashed(both) && next.from < r.to+slack/2 {
				continue
			}
			// A worker whose drain timeout expires may no longer read a response that has just been sent.
			abandoned := slices.ContainsFunc(h.events, func(e event) bool {
				return (e.verb == stopProcess || e.verb == passDays) && e.overlaps(span{r.to, r.to}) && r.ended.Sub(e.began) > drainTimeout/3
			})
			switch {
			case next.from < r.to-slack/4:
				report("a job runs twice at the same time", j)
			case (r.outcome == succeeded || r.outcome == declined) && !abandoned && !h.happened(span{r.from, next.from}, j, redrive):
				report("a finished call is repeated", j)
			}
		}
	}
}

// staysCancelledOrPaused checks rule 4.
func staysCancelledOrPaused(h *history, report reporter) {
	startsNothingOnAnEarlierCheck(h, report)
	for _, j := range h.jobs {
		for i, r := range j.runs {
			for _, e := range h.events {
				// If a job that may be merged is cancelled with a filter on its payload, rule 1 checks the cancellation instead.
				if e.verb == cancel && !e.failed && e.filter.selects(j) && (e.filter.payload == "" || !j.messages.uniqueKey) &&
					j.origin < e.from && r.from > e.to+slack && !h.happened(span{e.from, r.from}, nil, redrive) {
					report("a cancelled job starts", j, "cancelled at", e.to)
				}
				if e.verb == cancelInTransaction && !e.failed && e.filter.selects(j) && r.from > e.open.from+slack && r.from < e.open.to {
					report("a job starts while its cancellation is open", j, "cancelled at", e.open.from)
				}
			}
			if !j.expiresAt().IsZero() && r.began.Sub(j.expiresAt()) > slack/2+r.lag && !h.crashed(r.span) {
				report("a job starts after its expiry time", j)
			}
			if before := j.runs[max(i-1, 0)]; i > 0 && before.outcome == snoozed && r.began.Sub(before.ended) < retryAfter[snoozed]-slack &&
				(h.retriedAll.IsZero() || r.began.Before(h.retriedAll)) &&
				!h.crashed(before.span) && !h.happened(span{before.from, r.from}, nil, retry, redrive, stopProcess, passDays) {
				report("a job starts during its snooze", j)
			}
			for _, p := range h.periods(pause, resume) {
				if p.filter.selects(j) && p.certainly.widened(-slack, -tickInterval).covers(span{r.from, r.from}) {
					report("a job starts during its pause", j, "paused at", p.to)
				}
			}
			hasMoved := slices.ContainsFunc(h.lives, func(l life) bool { queue, ok := l.queues[j.subject]; return ok && queue != "default" })
			for _, p := range h.periods(pauseConsumer, resumeConsumer) {
				if !hasMoved && p.certainly.widened(-time.Second-slack, -tickInterval).covers(span{r.from, r.from}) {
					report("a job starts while its consumer is paused", j, "paused at", p.to)
				}
			}
		}
	}
}

// obeysOrderAndLimits checks rule 5.
func obeysOrderAndLimits(h *history, report reporter) {
	deadLettersBlockTheirKeys(h, report)
	servesKeysInTurn(h, report)
	for _, p := range h.periods(setRule, setRule) {
		inForce := p.certainly.widened(-2*time.Second-slack, -tickInterval) // a rule takes effect within two seconds
		runs := where(h.runsOf(p.filter.subject), func(r run) bool { return inForce.covers(span{r.from, r.from}) })
		for i, r := range runs {
			running := where(runs[:i+1], func(o run) bool { return o.outcome != interrupted && o.ended.After(r.began) && !h.crashed(o.span) })
			if p.rule.atOnce > 0 && len(running) > p.rule.atOnce && !h.happened(r.widened(r.from-running[0].from+slack, 0), nil, cancel) && !h.answeredDuring(running) {
				report("a concurrency limit is exceeded", nil, len(running), "calls at", r.from)
			}
			if calm := !h.crashed(r.span) && !h.happened(r.widened(slack, 0), nil, cancel); calm && p.rule.ordered && r.uncommittedWithKey > 0 {
				report("an ordered job starts before the previous one is committed", nil, r.name)
			} else if calm && p.rule.atOnce > 0 && r.uncommitted >= p.rule.atOnce {
				report("a concurrency limit is exceeded by uncommitted jobs", nil, r.name)
			}
			for n, later := range runs[i:] {
				// Each second may contain as many starts as the rate allows. The calls may reach the endpoint late.
				window := later.began.Sub(r.began) + slack/2 + r.lag
				if p.rule.perSecond > 0 && n >= p.rule.perSecond*int(window/time.Second+1) {
					report("a rate limit is exceeded", nil, n+1, "calls from", r.from, "to", later.from)
				}
			}
		}
		if j := overtaken(h, p.filter.subject, inForce); p.rule.ordered && j != nil {
			report("an ordered job is overtaken", j)
		}
	}
	for _, j := range h.jobs {
		twins := h.twins(j)
		for _, o := range twins[:slices.Index(twins, j)] {
			// Around a relay failover or the end of a pause, a twin that is already due may be sent to a worker before any
			// relay has read the new job.
			unread := o.due < j.sent && h.happened(span{j.sent, j.sent}.widened(slack, slack), nil, stopProcess, resume, resumeRelay)
			// A paused relay reads nothing, but a twin that it has already published can still start.
			unread = unread || len(o.runs) > 0 && slices.ContainsFunc(h.periods(pauseRelay, resumeRelay), func(p period) bool {
				return p.possibly.covers(span{j.sent, o.runs[0].from})
			})
			// A debounced job replaces its twin's payload, which is no longer possible once the twin is in the stream.
			inStream := j.messages.longest > 0 && o.due < j.sent
			// If the twin's scheduled time has already passed, a scheduled job is merged only at its own time.
			mergesAt := j.sent
			if o.sent+o.messages.delay < j.sent+slack {
				mergesAt += j.messages.delay
			}
			// A twin that was deferred for a busy handler is retrying, even though the handler has not seen it.
			deferred := slices.ContainsFunc(h.runsOf(j.subject), func(r run) bool {
				return r.outcome == busy && r.widened(0, 2*retryAfter[busy]).overlaps(span{o.sent, mergesAt})
			})
			deferred = deferred || h.happened(span{o.sent, mergesAt + slack}, nil, cancelInTransaction) // a twin whose cancellation was open also counts as deferred
			if len(j.runs) > 0 && len(o.runs) > 0 && o.messages.delay == j.messages.delay && !o.failsUnseen() && !unread && !inStream && !deferred &&
				min(o.runs[0].from, j.runs[0].from) > mergesAt+slack && !h.crashed(span{o.sent, j.runs[0].from}) && !h.happened(span{o.sent, forever}, nil, redrive) {
				report("a job is not merged into its waiting twin", j, o.name)
			}
		}
	}
}

// answeredDuring reports whether an answer ended the job of one of the calls, which frees its concurrency slot while the call continues.
func (h *history) answeredDuring(runs []run) bool {
	return slices.ContainsFunc(h.jobs, func(j *job) bool {
		return len(j.answers) > 0 && slices.ContainsFunc(runs, func(r run) bool { return r.id == j.id })
	})
}

// overtaken returns a job that was sent during s, and that started after a later job of its key.
func overtaken(h *history, subject string, s span) *job {
	jobs := where(h.jobs, func(j *job) bool {
		return j.subject == subject && !j.passesDeadLetters() && j.sent > s.from && j.due == j.sent && !j.messages.uniqueKey && len(j.runs) > 0
	})
	for i, j := range jobs {
		last := j.runs[len(j.runs)-1]
		for _, later := range jobs[i+1:] {
			if both := (span{later.runs[0].from, last.from}); later.key == j.key && later.runs[0].began.Before(last.began) && last.from < s.to &&
				!h.crashed(both) && !h.happened(both.widened(slack, 0), j, cancel) {
				return j
			}
		}
	}
	return nil
}

// deadLettersBlockTheirKeys checks the part of rule 5 that spans changes of the rule: a job that has died under an ordered rule blocks
// its key whenever the subject is ordered.
func deadLettersBlockTheirKeys(h *history, report reporter) {
	periods := h.periods(setRule, setRule)
	isOrdered := func(j *job, s span) bool {
		return slices.ContainsFunc(periods, func(p period) bool {
			return p.rule.ordered && p.filter.selects(j) && p.certainly.widened(-2*time.Second-slack, -tickInterval).covers(s)
		})
	}
	jobs := where(h.jobs, func(j *job) bool {
		return !j.passesDeadLetters() && j.due == j.sent && !j.messages.uniqueKey && len(j.runs) > 0
	})
	for _, j := range jobs {
		death, died := j.sighted(dead)
		if !died || j.forgotten || !isOrdered(j, span{j.sent, max(death.changed, j.runs[0].to)}) {
			continue
		}
		for _, later := range jobs {
			if start := later.runs[0].from; later.subject == j.subject && later.key == j.key && later.origin > j.sent &&
				isOrdered(later, span{start, start}) && !h.happened(span{j.sent, start + slack}, nil, redrive, discard, cancel) {
				report("a job passes a dead letter with its ordered key", later, j.name)
			}
		}
	}
}

// sparesTheApplication checks rule 9.
func sparesTheApplication(h *history, report reporter) {
	for _, err := range h.aborts {
		report("a transaction of the application is aborted", nil, err)
	}
}
