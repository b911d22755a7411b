package differential

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/internal/job/wildcard"
)

// stallLimit is the longest time that a runnable job is allowed to wait.
const stallLimit = 10 * time.Second

// runsWhenItMay checks rule 6. The rule excludes jobs behind a backlog in their own queue (isBehindBacklog), and jobs whose
// cancellation is open.
func runsWhenItMay(h *history, report reporter) {
	for _, j := range h.jobs {
		for t := j.due; j.unfinishedAt(t + stallLimit); t += time.Second {
			if w := (span{t, t + stallLimit}); stalled(h, j, w) {
				what := "a job that may run does not start"
				if slices.ContainsFunc(h.lives, func(l life) bool { return saturated(h, l, j, w) }) {
					what = "a job waits for a saturated process while another one is idle"
				}
				report(what, j, w)
				break
			}
		}
	}
}

// stalled reports whether the job could have run throughout w, and did not.
func stalled(h *history, j *job, w span) bool {
	return j.due <= w.from && j.unfinishedAt(w.to) && !j.ranDuring(w) && h.calm(w) && !h.happened(w, j, cancel, cancelInTransaction, redrive, retry) &&
		!paused(h, j, w) && !waitsForItself(h, j, w) && !waitsForOtherJobs(h, j, w) && !waitsForItsRule(h, j, w) && !isBehindBacklog(h, j, w) && hasWorker(h, j, w)
}

// calm reports whether no failover and no recovery overlaps w.
func (h *history) calm(w span) bool {
	return !h.crashed(w) && !h.happened(w.widened(slack, 0), nil, startProcess, stopProcess, passDays)
}

func paused(h *history, j *job, w span) bool {
	return slices.ContainsFunc(h.periods(pause, resume), func(p period) bool { return p.filter.selects(j) && p.possibly.overlaps(w) }) ||
		slices.ContainsFunc(slices.Concat(h.periods(pauseConsumer, resumeConsumer), h.periods(pauseRelay, resumeRelay)),
			func(p period) bool { return p.possibly.widened(0, slack).overlaps(w) })
}

// waitsForItself reports whether the outcome of the job's last call holds it back.
func waitsForItself(h *history, j *job, w span) bool {
	earlier := where(j.runs, func(r run) bool { return r.to < w.from })
	if len(earlier) == 0 {
		return false
	}
	last := earlier[len(earlier)-1]
	if last.outcome == snoozed {
		return w.from < last.to+retryAfter[snoozed]
	}
	if last.outcome == failed && j.handler.maxAttempts == 0 && w.from < last.to+100*time.Millisecond<<(last.attempt-1) { // the delay keeps doubling
		return true
	}
	if last.outcome == postponed {
		return !slices.ContainsFunc(h.events, func(e event) bool {
			return e.verb == retry && !e.failed && e.filter.selects(j) && e.from > last.to+slack && e.to < w.from
		})
	}
	_, died := j.sighted(dead)
	return j.handler.later && (last.outcome == succeeded || last.outcome == declined) && (!died || !h.happened(span{last.to, w.from}, j, redrive))
}

// waitsForOtherJobs reports whether the job waits for its batch, for jobs with the same unique key, for its key, or for a busy handler.
func waitsForOtherJobs(h *history, j *job, w span) bool {
	const batchCheck = 10 * time.Second // the manual's limit
	// A merged member finishes together with its twin.
	for _, m := range j.members {
		if slices.ContainsFunc(h.twins(m), func(o *job) bool { return o.sent <= m.sent && o.mayBeUnfinishedAt(w.from-batchCheck) }) {
			return true
		}
	}
	for _, o := range h.twins(j) {
		if o != j && o.sent < w.to && (o.due > w.from || o.sent < j.sent && o.mayBeUnfinishedAt(w.from)) {
			return true
		}
	}
	// A worker runs the jobs of one key one after another, and cannot record a call while its cancellation is open.
	if j.key != "" && slices.ContainsFunc(h.jobs, func(o *job) bool {
		return o.key == j.key && (o.ranDuring(w) || o.ranDuring(span{0, w.to}) && h.happened(w, o, cancelInTransaction))
	}) {
		return true
	}
	busyKeys := map[string]bool{}
	for _, r := range h.runsOf(j.subject) {
		if r.outcome == busy && r.widened(0, 2*retryAfter[busy]).overlaps(w) {
			busyKeys[r.key] = true
		}
	}
	return busyKeys[j.key] || busyKeys[""] || len(busyKeys) > 1
}

// waitsForItsRule reports whether another job used the rate limit's token, the concurrency slot or the turn that the job needs.
func waitsForItsRule(h *history, j *job, w span) bool {
	for _, p := range h.periods(setRule, setRule) {
		if r := p.rule; p.filter.selects(j) && p.possibly.widened(0, 2*time.Second).overlaps(w) {
			for _, o := range h.jobs {
				if r.ordered && o.subject == j.subject && o.key == j.key && o.sent <= j.due && isBeingCancelled(h, o, w) {
					return true // o has to run first if its cancellation is rolled back
				}
				if o == j || o.subject != j.subject || o.sent > w.to || !o.mayBeUnfinishedAt(w.from) && !o.ranDuring(w) || hasExpiredUnstarted(h, o, w) {
					continue
				}
				death, died := o.sighted(dead)
				started, sameKey := o.ranDuring(w) || o.failsUnseen(), o.key == j.key
				// A job keeps its concurrency slot while it waits for a retry or for its answer.
				holds := started || (!died || death.at > w.from) && o.ranDuring(span{0, w.to})
				if (r.perSecond > 0 || r.perSecondPerKey > 0 && sameKey) && started || (r.atOnce > 0 || r.fair && sameKey) && holds || r.ordered && sameKey && (o.sent <= j.due || holds || died) {
					return true
				}
			}
		}
	}
	return false
}

// isBeingCancelled reports whether a cancellation of j was open during w. The time of j's ending is the start of that transaction, not its commit.
func isBeingCancelled(h *history, j *job, w span) bool {
	return slices.ContainsFunc(h.events, func(e event) bool {
		return e.verb == cancelInTransaction && !e.failed && e.filter.selects(j) && e.overlaps(w)
	})
}

// isRuled reports whether the job's subject had a rule from before the job was sent until the end of w. The job then waits in Postgres.
func isRuled(h *history, j *job, w span) bool {
	return slices.ContainsFunc(h.periods(setRule, setRule), func(p period) bool {
		return p.rule != rule{} && p.filter.selects(j) && p.certainly.covers(span{j.sent - slack, w.to})
	})
}

// isBehindBacklog reports whether enough slow jobs with a key are ahead of j in its queue to fill a worker's prefetch buffer.
func isBehindBacklog(h *history, j *job, w span) bool {
	queued := j.sent
	if since := (span{j.sent, w.from}); j.ranDuring(since) || h.happened(since, nil, purge) { // a retried or republished job has lost its place
		queued = w.from
	}
	for _, p := range h.periods(pauseRelay, resumeRelay) {
		if j.due > j.sent && p.possibly.overlaps(span{j.sent, j.due}) { // a paused relay does not enqueue scheduled jobs
			queued = max(queued, p.possibly.to)
		}
	}
	ahead := where(h.jobs, func(o *job) bool {
		sharesQueue := slices.ContainsFunc(h.lives, func(l life) bool { return l.overlaps(w) && l.queues[o.subject] == l.queues[j.subject] })
		return o.key != "" && o.handler.takes > 0 && o.sent <= queued && o.mayBeUnfinishedAt(w.to) && sharesQueue && !isRuled(h, o, w)
	})
	return len(ahead) >= 2*capacity
}

// hasWorker reports whether a process with a handler for the job had free capacity throughout w.
func hasWorker(h *history, j *job, w span) bool {
	live := where(h.lives, func(l life) bool { return l.overlaps(w) })
	able := where(live, func(l life) bool { _, ok := l.queues[j.subject]; return ok && l.covers(w) })
	idle := where(able, func(l life) bool { return !saturated(h, l, j, w) })
	if j.subject == importedSubject && slices.ContainsFunc(live, func(l life) bool { return l.queues == nil }) {
		return false // a leader without the file does not know the subscription
	}
	// An idle process must take over calls from a saturated one, if both have the same configuration.
	same := !slices.ContainsFunc(live, func(l life) bool { return len(l.queues) > 0 && len(able) > 0 && !maps.Equal(l.queues, able[0].queues) })
	return len(idle) > 0 && (same && j.handler.via != viaSQL || !slices.ContainsFunc(live, func(l life) bool { return saturated(h, l, j, w) }))
}

// saturated reports whether a process made as many concurrent calls as it can at some time during w. The backlog has a queue of its
// own, so its calls count only if j belongs to it.
func saturated(h *history, l life, j *job, w span) bool {
	var runs []run
	for _, o := range where(h.jobs, func(o *job) bool { return (o.subject == backlogSubject) == (j.subject == backlogSubject) }) {
		runs = append(runs, where(o.runs, func(r run) bool { return r.process == l.name && r.overlaps(w) })...)
	}
	// On a slow machine, short calls may never all be visible at once.
	return len(runs) >= 2*capacity || slices.ContainsFunc(runs, func(r run) bool {
		return len(where(runs, func(o run) bool { return o.widened(0, tickInterval).covers(span{r.from, r.from}) })) >= capacity
	})
}

// viewsAgree checks rule 7.
func viewsAgree(h *history, report reporter) {
	for _, l := range h.looks {
		for _, v := range l.views {
			if what := disagreement(h, l, v); what != "" {
				report(what, v.job, "at", l.from, "list:", l.before[v.job.id], "SQL:", v.sql, "API:", v.apiStatus, v.apiState, "show:", v.show)
			}
		}
		states, deadLetters := slices.Collect(maps.Values(l.before)), 0
		for _, consumer := range l.status.Inbox {
			deadLetters += consumer.DeadLetters
		}
		if listed := len(where(states, func(s string) bool { return s == dead })); maps.Equal(l.before, l.after) && listed != deadLetters {
			report("status and list count different numbers of dead letters", nil, deadLetters, listed, "at", l.from)
		}
		if listed := len(where(states, func(s string) bool { return s == "scheduled" })); maps.Equal(l.before, l.after) && listed != l.status.Outbox.Scheduled {
			report("status and list count different numbers of scheduled jobs", nil, l.status.Outbox.Scheduled, listed, "at", l.from)
		}
	}
}

// disagreement compares the views of one job, unless its state may have changed while they were read.
func disagreement(h *history, l look, v jobViews) string {
	j, state, recently := v.job, l.before[v.job.id], l.widened(slack, slack)
	inCall := slices.ContainsFunc(j.runs, func(r run) bool { return r.covers(l.widened(2*slack, slack)) })
	if state != l.after[j.id] || j.origin > l.from || j.ranDuring(recently) && !inCall || !final(v.sql) && (j.failsUnseen() || !h.calm(l.span)) {
		return ""
	}
	word := strings.Fields(v.show + " - - -")[2]
	switch {
	case state == "" && j.subject == publishedSubject && h.happened(span{j.sent, l.to}, nil, passDays):
		return "" // a published event leaves the outbox after its retention
	case state == "" && (!final(v.sql) || v.sql == dead):
		return "list omits an unfinished job"
	case state == "":
		return "" // list need not find a job that has ended
	case v.sql == "unknown":
		return "SQL does not know a listed job"
	case j.subject == publishedSubject:
		if before := (span{l.from - stallLimit, l.from}); state == "waiting" && j.due < before.from && h.calm(before) && !paused(h, j, before) && len(where(h.lives, func(l life) bool { return l.covers(before) })) > 0 {
			return "an event that was published for other services is listed as waiting"
		}
	case (final(state) || final(v.sql)) && state != v.sql:
		return "list and SQL disagree"
	case v.apiStatus != "" && (final(state) || final(v.apiStatus)) && v.apiStatus != state, v.apiState != "" && v.apiState != state:
		return "list and the API disagree"
	case inCall && !final(state) && state != "running" && !h.crashed(span{j.sent, l.to}):
		return "a running job is not listed as running"
	case v.show != "" && strings.TrimRight(word, ".,:") != state:
		return "list and show disagree"
	case v.show != "" && state == dead && j.count(rejected) > 0 && j.runs[len(j.runs)-1].outcome == rejected && len(j.answers) == 0 && !strings.Contains(v.show, explanation):
		return "show omits the handler's explanation"
	}
	return ""
}

// statusReportsStuckJobs checks rule 8: status names every stuck subject, and no healthy one.
func statusReportsStuckJobs(h *history, report reporter) {
	for _, l := range h.looks {
		before := span{l.from - stallLimit - slack, l.to}
		l.status.Problems = stuckProblems(h, l)
		if len(l.status.Problems) > 0 && allWell(h, l) {
			report("status reports a problem although no job is stuck", nil, l.status.Problems, "at", l.from)
		}
		for _, p := range l.status.Problems {
			if slices.Contains(causeChecks, p.Check) && isHealthy(h, l, p.Subject) {
				report("status names a healthy subject", nil, p, "at", l.from)
			}
		}
		for _, j := range h.jobs {
			waited := j.subject != publishedSubject && j.due < before.from && j.origin < before.from && j.unfinishedAt(l.to) && !j.ranDuring(before) && h.calm(before)
			switch {
			case slices.ContainsFunc(l.status.Problems, func(p problem) bool { return p.explains(j) }):
			case l.before[j.id] == dead && l.after[j.id] == dead:
				report("status is silent about a dead letter", j, "at", l.from)
			case !waited:
			case slices.ContainsFunc(h.periods(pause, resume), func(p period) bool { return p.filter.selects(j) && p.certainly.covers(before) }):
				report("status is silent about a paused job", j, "at", l.from)
			case len(j.runs) == 0 && j.members == nil && !slices.ContainsFunc(h.lives, func(l life) bool { _, ok := l.queues[j.subject]; return ok && l.overlaps(before) }):
				report("status is silent about a job without a handler", j, "at", l.from)
			case stalled(h, j, before):
				report("status is silent about a stalled job", j, "at", l.from)
			}
		}
	}
}

// causeChecks are the checks that report the jobs of one subject, other than pauses and dead letters.
var causeChecks = []string{"no_consumer", "no_worker", "worker_stuck", "one_error", "handler_waits", "limited", "missed", "handler_slow", "shared_queue", "growing"}

// explains reports whether p names the subject of j, or is about something that all subjects depend on, such as the relay.
func (p problem) explains(j *job) bool {
	if p.Subject == "" && p.Check != "consumer_paused" {
		return true
	}
	return wildcard.Covers(p.Subject, j.subject) || strings.Contains(p.Why, j.subject)
}

// isHealthy reports whether subject has had jobs, and all of them had certainly ended before l.
func isHealthy(h *history, l look, subject string) bool {
	jobs := where(h.jobs, func(j *job) bool { return j.subject == subject && j.sent < l.to })
	return len(jobs) > 0 && !slices.ContainsFunc(jobs, func(j *job) bool {
		return !final(l.before[j.id]) || l.before[j.id] != l.after[j.id] || j.ranDuring(l.widened(slack, slack))
	})
}

// allWell reports whether nothing could justify a problem: every job has ended without a failure, nothing is paused, and every process
// has been running with the same handlers for a while.
func allWell(h *history, l look) bool {
	before := span{l.from - stallLimit, l.to}
	for _, state := range slices.Concat(slices.Collect(maps.Values(l.before)), slices.Collect(maps.Values(l.after))) {
		if state == dead || !final(state) && state != "published" {
			return false
		}
	}
	pauses := slices.Concat(h.periods(pause, resume), h.periods(pauseConsumer, resumeConsumer), h.periods(pauseRelay, resumeRelay))
	live := where(h.lives, func(l life) bool { return l.overlaps(before) })
	return h.calm(before) && !slices.ContainsFunc(pauses, func(p period) bool { return p.possibly.overlaps(before) }) &&
		len(live) > 0 && len(live[0].queues) > 0 && !slices.ContainsFunc(live, func(l life) bool { return !maps.Equal(l.queues, live[0].queues) })
}
