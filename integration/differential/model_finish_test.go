package differential

import (
	"context"
	"errors"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"time"
)

// finish waits long enough for any stall to become visible, removes every obstacle, and waits for the jobs to end.
func (p *performance) finish(ctx context.Context) error {
	if err := errors.Join(p.stopServices(ctx), p.awaitTransaction(ctx), p.awaitEnds(ctx, stallLimit+3*slack, nil), p.look(ctx)); err != nil {
		return err
	}
	p.endpoint.recover()
	for _, i := range p.remedies() {
		if err := p.perform(ctx, i); err != nil {
			return err
		}
	}
	// A command fails if there is no broker yet, so the remedies are repeated until they have all worked.
	help := func() error {
		for _, i := range p.remedies() {
			if err := p.perform(ctx, i); err != nil {
				return err
			}
		}
		if slices.ContainsFunc(p.endpoint.recorded(), func(c call) bool {
			j := p.byID[c.id]
			return j != nil && (retryAfter[c.outcome] > 0 || j.handler.maxAttempts == 0 && c.attempt > maxAttempts) && !final(j.ending())
		}) {
			if p.retriedAll.IsZero() {
				p.retriedAll = time.Now()
			}
			if err := p.run(ctx, "retry", "--all", "--yes"); err != nil && !errors.As(err, new(*exec.ExitError)) {
				return err
			}
		}
		return p.answer(ctx, false)
	}
	if err := errors.Join(p.awaitEnds(ctx, 45*time.Second, help), p.look(ctx)); err != nil {
		return err
	}
	if err := errors.Join(p.sendLateDuplicates(ctx), p.readVacancies(ctx), p.drainServices(ctx)); err != nil {
		return err
	}
	// A graceful shutdown lets any duplicate that is still running finish.
	return errors.Join(stop(ctx, p.installation), p.sight(ctx))
}

const lateDuplicatesSQL = `
INSERT INTO jetbox.outbox (message_id, subject, key, payload, resend)
SELECT id, subject, key, json_build_object('name', name), true FROM app.sent WHERE id = ANY ($1::uuid[])`

// sendLateDuplicates publishes another copy of each job that has outlived the inbox's retention and ended, and gives the copies time to run.
func (p *performance) sendLateDuplicates(ctx context.Context) error {
	var ids []string
	for _, j := range where(p.jobs, func(j *job) bool { return j.outlived && final(j.ending()) }) {
		ids = append(ids, j.id)
	}
	if len(ids) == 0 {
		return nil
	}
	if err := inOrder(ageInbox, execute(lateDuplicatesSQL, ids))(ctx, p.installation); err != nil {
		return err
	}
	return p.clock.sleep(ctx, 2*slack)
}

// remedies returns the instructions that end all pauses and rules, and that leave one kind of process with all handlers.
func (p *performance) remedies() (s script) {
	for _, h := range p.handlers {
		if _, ok := p.queues[fullSubject(h.subject)]; !ok {
			s = append(s, instruct(editFile, "subject", h.subject, "queue", "default"))
		}
	}
	live := where(p.lives, func(l life) bool { return l.to == forever })
	if len(s) > 0 || len(live) == 0 || slices.ContainsFunc(live, func(l life) bool { return !maps.Equal(l.queues, p.queues) }) {
		s = append(append(s, slices.Repeat(script{instruct(stopProcess)}, len(live))...), instruct(startProcess))
	}
	for _, verbs := range [][2]verb{{pauseRelay, resumeRelay}, {pauseConsumer, resumeConsumer}, {pause, resume}, {setRule, setRule}} {
		for _, open := range p.periods(verbs[0], verbs[1]) {
			if open.possibly.to == forever && (open.verb != setRule || open.rule != rule{}) {
				s = append(s, instruct(verbs[1], "subject", open.filter.subject, "key", open.filter.key))
			}
		}
	}
	return s
}

// awaitEnds waits until every job and every next step has ended, or until the limit. If help is not nil, it is called meanwhile,
// and the time limit restarts whenever a job enqueues its next page.
func (p *performance) awaitEnds(ctx context.Context, limit time.Duration, help func() error) error {
	for end, pages := p.clock.now()+limit, 0; p.clock.now() < end; {
		if err := errors.Join(p.clock.sleep(ctx, time.Second), p.checkProcesses(), p.sight(ctx)); err != nil {
			return err
		}
		if !slices.ContainsFunc(p.jobs, func(j *job) bool {
			return !final(j.ending()) && !j.forgotten && (j.subject != publishedSubject || help == nil)
		}) {
			if idle, err := p.holds(ctx, stepsEndedSQL, stepSubjects); idle || err != nil {
				return err
			}
		}
		if help != nil {
			if n := len(where(p.jobs, func(j *job) bool { return strings.HasSuffix(j.name, "+") })); n > pages {
				end, pages = p.clock.now()+limit, n
			}
			if err := help(); err != nil {
				return err
			}
		}
	}
	return nil
}

// stepsEndedSQL checks that no job on the subjects $1 is unfinished, and that no schedule is due.
const stepsEndedSQL = `
SELECT NOT EXISTS (SELECT FROM jetbox.outbox o, jetbox.message_status(o.message_id) s
		WHERE o.subject = ANY ($1) AND NOT EXISTS (SELECT FROM app.effect e WHERE e.id = o.message_id) AND s.status IN ('queued', 'sent'))
	AND NOT EXISTS (SELECT FROM jetbox.repeat WHERE next_at <= now())`
