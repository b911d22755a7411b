package differential

import (
	"fmt"
	"slices"
	"time"
)

// This file gives jobs priorities, and checks that the most urgent job gets the next turn.

// addPriorities gives some groups of jobs a priority. Few scripts have enough jobs waiting for a limit to show the order, so it also
// lets some scripts begin with an urgent job behind such a backlog.
func (g *generator) addPriorities(s script) script {
	if g.chance(30) {
		return s
	}
	for n, i := range s {
		if i.verb() == sendJobs && !i.has("periodic") && g.chance(60) {
			s[n] += instruction(fmt.Sprint(" priority=", oneOf(g, -100, -1, 1, 10, 100)))
		}
	}
	if g.chance(60) {
		return s
	}
	low, limit := oneOf(g, -100, -1, 0, 5), oneOf(g, "per-second=4", "at-once=2")
	backlog := parseScript(fmt.Sprintf("handler subject=ranked via=http takes=500ms; rule subject=ranked %s%s; wait seconds=5; "+
		"send name=low subject=ranked count=36 priority=%d%s; wait seconds=1; send name=high subject=ranked count=1 priority=%d; wait seconds=7",
		limit, oneOf(g, "", " ordered=true", " fair=true"), low, oneOf(g, "", " keys=p,q,r,s"), low+1+g.IntN(50)))
	return slices.Insert(s, afterStart(s), backlog...)
}

// priority returns the priority with which the job was sent. A batch's final job and a follow-up page do not inherit their group's
// headers, so their field "messages" is empty.
func (j *job) priority() int { return j.messages.priority }

// servesTheMostUrgent checks rule 11. Less urgent jobs may still start if they had their turns already, or got them together with the urgent job.
func servesTheMostUrgent(h *history, report reporter) {
	for _, p := range h.periods(setRule, setRule) {
		turns := max(p.rule.atOnce, p.rule.perSecond)
		inForce := p.certainly.widened(-2*time.Second-slack, -tickInterval)
		for _, j := range where(h.jobs, func(j *job) bool { return turns > 0 && p.filter.selects(j) && len(j.runs) > 0 }) {
			life := span{j.sent, j.runs[0].from}
			if !inForce.covers(life) || !waitsOnlyForItsLimit(h, j, p.rule, life) {
				continue
			}
			passed := where(h.jobs, func(o *job) bool {
				return o.subject == j.subject && slices.ContainsFunc(o.runs, func(r run) bool { return r.from > j.due+slack && r.from < life.to }) &&
					urgency(h, o, p.rule) < j.priority()
			})
			if len(passed) > 2*turns {
				report("a job waits while less urgent jobs get their turns", j, len(passed), "jobs, such as", passed[0].name)
			}
		}
	}
}

// passesDeadLetters reports whether the job is a periodic run without a key, which no dead letter blocks.
func (j *job) passesDeadLetters() bool { return j.key == "" && j.messages.periodic }

// servesKeysInTurn checks the part of rule 5 that concerns fairness. While a job waits, another key may use the turn that it
// already has, and one more. Only under a rate limit is each turn a single job.
func servesKeysInTurn(h *history, report reporter) {
	for _, p := range h.periods(setRule, setRule) {
		inForce := p.certainly.widened(-2*time.Second-slack, -tickInterval)
		for _, j := range where(h.jobs, func(j *job) bool {
			return p.rule.fair && p.rule.perSecond > 0 && p.filter.selects(j) && len(j.runs) > 0
		}) {
			life := span{j.sent, j.runs[0].from}
			if !inForce.covers(life) || !waitsOnlyForItsLimit(h, j, p.rule, life) {
				continue
			}
			turns := map[string]int{}
			for _, o := range where(h.jobs, func(o *job) bool {
				return o.subject == j.subject && urgency(h, o, p.rule) <= j.priority()
			}) {
				if turns[o.key] += len(where(o.runs, func(r run) bool { return r.from > j.due+slack && r.from < life.to })); turns[o.key] > 2 {
					report("a job waits while another key gets several turns", j, "key", o.key)
					break
				}
			}
		}
	}
}

// waitsOnlyForItsLimit reports whether nothing but the subject's limit can have delayed the job's first call. It excludes SQL handlers without
// a rate limit, whose turn covers a whole batch.
func waitsOnlyForItsLimit(h *history, j *job, r rule, life span) bool {
	waitsForItsKey := (j.key != "" || r.ordered || r.fair) && slices.ContainsFunc(h.jobs, func(o *job) bool {
		return o != j && o.key == j.key && o.sent < life.to && (o.ranDuring(life) || (r.ordered || r.fair) && o.mayBeUnfinishedAt(life.from))
	})
	return !waitsForItsKey && !j.messages.uniqueKey && !j.failsUnseen() && (j.handler.via != viaSQL || r.perSecond > 0) && j.subject != importedSubject &&
		h.calm(life) && !paused(h, j, life) && !h.happened(life, j, cancel, cancelInTransaction, redrive, retry) &&
		!slices.ContainsFunc(h.runsOf(j.subject), func(r run) bool { return r.outcome == busy })
}

// urgency returns the highest priority that a job may have gained from the jobs that were merged into it, or from those of its ordered key.
func urgency(h *history, j *job, r rule) int {
	highest := j.priority()
	for _, o := range where(h.jobs, func(o *job) bool { return o.subject == j.subject && o.key == j.key }) {
		if r.ordered || j.messages.uniqueKey && o.messages.uniqueKey {
			highest = max(highest, o.priority())
		}
	}
	return highest
}

// stuckProblems leaves out the reports about priorities without a limit, which say nothing about stuck jobs, if any job has had a priority.
// It also leaves out the reports about listeners that really have no handler, and those about overlapping listeners after a service's deployment.
func stuckProblems(h *history, l look) []problem {
	prioritized := slices.ContainsFunc(h.jobs, func(j *job) bool { return j.priority() != 0 })
	return where(l.status.Problems, func(p problem) bool {
		return (p.Check != "priority_ignored" || !prioritized) && (p.Check != "listener_without_handler" || !lacksHandler(h, l, p.Subject)) &&
			(p.Check != "listeners_overlap" || len(h.serviceSteps) == 0)
	})
}
