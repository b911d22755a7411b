package differential

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// generator draws a script. Each script uses only a few handlers, kinds of job and activities, so that they interact often.
// This is known as swarm testing.
type generator struct {
	*rand.Rand
	external bool
	handlers []handler
	shapes   []messages
	rules    []rule
	groups   int
	names    []string // the names of some jobs that the script sends
}

func oneOf[T any](g *generator, options ...T) T { return options[g.IntN(len(options))] }

func (g *generator) chance(percent int) bool { return g.IntN(100) < percent }

func generate(seed uint64) script {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 0))}
	g.chooseFromWorkloads()
	var s script
	if g.external = g.chance(30); g.external {
		s = append(s, instruct(useNATS))
	}
	for _, h := range g.handlers {
		s = append(s, instruct(declare, "subject", h.subject, "via", h.via, "does", h.does, "takes", h.takes, "later", h.later, "queue", h.queue))
	}
	if g.external { // with the embedded server, one process is running from the beginning
		s = append(s, instruct(startProcess, "only", oneOf(g, "", "", "relay")))
	}
	if g.chance(30) {
		s = append(s, instruct(startProcess))
	}
	threads := []script{{g.send(), g.send()}, {instruct(takeLook), instruct(takeLook)}}
	activities := []func() script{g.cancellation, g.cancellation, g.repair, g.pause, g.pause, g.rule, g.rule, g.trouble, g.deployment, g.deployment, g.deployment, g.accident}
	chosen := []func() script{oneOf(g, activities...), oneOf(g, activities...), oneOf(g, activities...)}
	for n := range 3 + g.IntN(2) {
		threads = append(threads, g.withJobs(chosen[n%len(chosen)]()))
	}
	if slices.ContainsFunc(g.handlers, func(h handler) bool { return h.later }) {
		threads = append(threads, script{instruct(answerJobs, "failure", g.chance(40)), instruct(answerJobs, "failure", g.chance(40))})
	}
	s = append(s, g.interleave(threads)...)
	if g.chance(30) { // the new version is a Go program
		for n, i := range s {
			if i.verb() == startProcess && !i.has("only") && !i.has("without-file") {
				s[n] += " go=true"
			}
		}
	}
	g.addVariants(s)
	s = g.addTransactions(s)
	g.addExpiry(s)
	return addServices(seed, g.addEvents(g.addDefaults(g.addPriorities(g.addBacklog(s)))))
}

// addEvents makes the handlers a and b listen, and publishes some of their plain jobs as events.
func (g *generator) addEvents(s script) script {
	for n, i := range s {
		switch subject := i.text("subject"); {
		case subject != "a" && subject != "b":
		case i.verb() == declare:
			s[n] += " listens=true"
		case i.verb() == sendJobs && !slices.ContainsFunc([]string{"unique", "periodic", "batch", "delay", "age"}, i.has) && g.chance(40):
			s[n] += " event=true"
		}
	}
	return s
}

// addDefaults removes the attempt limit of some handlers whose jobs can succeed, and lets some bulk redrives skip the jobs that have had
// their on_dead step.
func (g *generator) addDefaults(s script) script {
	decodesAll := !strings.Contains(s.String(), "go=true")
	for n, i := range s {
		switch {
		case i.verb() == declare && decodesAll && !slices.Contains([]behavior{fails, failsFirstJob}, behavior(i.text("does"))) && g.chance(50):
			s[n] += " for-a-day=true"
		case i.verb() == redrive && i.has("subject") && !i.has("job") && !i.has("corrected") && g.chance(50):
			s[n] += " skip-followed=true"
		}
	}
	return s
}

// addExpiry gives some of the jobs an expiry time, which may pass while they wait, run or are retried.
func (g *generator) addExpiry(s script) {
	for n, i := range s {
		if subject := i.text("subject"); i.verb() == sendJobs && (subject == "a" || subject == "b") && !i.has("unique") && !i.has("periodic") && g.chance(25) {
			s[n] += instruction(" expires=" + oneOf(g, "-1s", "1s", "3s", "8s", "1h"))
		}
	}
}

// addVariants makes some handlers use "answers: in_transaction", moves some jobs, and corrects the payloads of some dead letters.
func (g *generator) addVariants(s script) {
	for n, i := range s {
		switch {
		case i.verb() == declare && kind(i.text("via")) != viaSQL && !i.has("later") && g.chance(40):
			s[n] += " in-transaction=true"
		case i.verb() == sendJobs && i.has("delay") && !i.has("age") && !i.has("periodic") && g.chance(70):
			s[n] += " moved=true"
		case i.verb() == redrive && g.chance(70):
			s[n] += " corrected=true"
		}
	}
}

// addTransactions lets the application cancel some of the jobs that it has just sent, in transactions that stay open. It also slows
// down some SQL handlers, so that they hold their row while the application tries to update it.
func (g *generator) addTransactions(s script) (with script) {
	if g.chance(40) {
		return s
	}
	for _, i := range s {
		if i.verb() == declare && kind(i.text("via")) == viaSQL && !i.has("does") && g.chance(70) {
			i += instruction(" does=" + holdsItsRow)
		}
		if with = append(with, i); i.verb() == sendJobs && g.chance(50) {
			which := oneOf(g, nil, []any{"subject", i.text("subject")}, []any{"key", "x"}, []any{"job", i.text("name") + "/001"})
			with = append(with, instruct(cancelInTransaction,
				append(which, "locks", oneOf(g, "", "before", "after", "after"), "seconds", oneOf(g, 0, 1, 5, 13), "rollback", g.chance(40))...))
		}
	}
	return with
}

// withJobs sends some jobs just before one of an activity's instructions, so that the activity affects them.
func (g *generator) withJobs(s script) script {
	return slices.Insert(slices.Clone(s), g.IntN(len(s)), g.send())
}

// chooseFromWorkloads draws one or two handlers, and the kinds of job that they get.
func (g *generator) chooseFromWorkloads() {
	var handlers []handler
	var shapes []messages
	for _, w := range workloads {
		handlers, g.rules = append(handlers, w.handlers...), append(g.rules, w.rules...)
		shapes = append(shapes, where(w.jobs, func(m messages) bool {
			return m.batch || m.uniqueKey || m.periodic || m.delay > 0 || m.age > 0 || m.padding > 0 || m.subject == publishedSubject
		})...)
	}
	for _, subject := range []string{"a", "b"}[:oneOf(g, 1, 1, 2)] {
		h := oneOf(g, handlers...)
		if g.chance(40) {
			h = handler{via: oneOf(g, viaSQL, viaHTTP, viaHTTP, viaCommand)}
		}
		if h.subject != importedSubject || subject != "a" {
			h.subject = subject
		}
		if h.via != viaSQL && g.chance(35) {
			h.takes = 12 * time.Second // outlasts a shutdown
		}
		h.later = h.later || h.via != viaSQL && h.does == "" && g.chance(20)
		g.handlers = append(g.handlers, h)
	}
	for range g.IntN(4) {
		g.shapes = append(g.shapes, oneOf(g, shapes...))
	}
}

func (g *generator) subject() string { return oneOf(g, g.handlers...).subject }

// send draws a group of jobs, which has the properties of some of the script's shapes.
func (g *generator) send() instruction {
	h := oneOf(g, g.handlers...)
	m := messages{subject: h.subject, count: oneOf(g, 1, 2, 3, 6)}
	if h.does != enqueuesPages && h.takes == 0 && g.chance(50) {
		m.count = oneOf(g, 20, 20, 90) // a backlog
	}
	for _, shape := range g.shapes {
		if h.subject == importedSubject || g.chance(35) {
			continue
		}
		scale := oneOf[time.Duration](g, 1, 4, 8)
		m.batch, m.uniqueKey, m.periodic = m.batch || shape.batch, m.uniqueKey || shape.uniqueKey, m.periodic || shape.periodic && g.chance(50)
		m.delay, m.debounce = max(m.delay, scale*shape.delay), max(m.debounce, scale*shape.debounce)
		m.age, m.padding = max(m.age, shape.age), max(m.padding, shape.padding)
		if shape.subject == publishedSubject && g.chance(50) {
			m = shape
			break
		}
	}
	if m.debounce > 0 && g.chance(70) {
		m.longest = time.Minute
	}
	if m.padding > 0 || m.uniqueKey {
		m.count = min(m.count, 2)
	}
	if m.batch {
		m.delay = 0
	}
	g.groups++
	label := fmt.Sprint("g", g.groups)
	g.names = append(g.names, label+"/001", fmt.Sprintf("%s/%03d", label, m.count))
	return instruct(sendJobs, "name", label, "subject", m.subject, "count", m.count, "keys", oneOf(g, "", "", "x", "x", "y", "x,y"), "batch", m.batch,
		"unique", m.uniqueKey, "periodic", m.periodic, "delay", m.delay, "debounce", m.debounce, "longest", m.longest, "age", m.age, "padding", m.padding)
}

// selecting returns an instruction with a random filter.
func (g *generator) selecting(v verb) instruction {
	return instruct(v, oneOf(g, nil, nil, []any{"subject", g.subject()}, []any{"key", "x"}, []any{"job", oneOf(g, g.names...)}, []any{"payload", oneOf(g, g.names...)})...)
}

func (g *generator) cancellation() script { return script{g.selecting(cancel)} }

func (g *generator) repair() script {
	return append(g.trouble(), g.selecting(oneOf(g, retry, redrive, redrive, discard)))
}

func (g *generator) pause() script {
	which := []any{"subject", g.subject(), "key", oneOf(g, "", "x")}
	bySubject := script{instruct(pause, which...), instruct(resume, which...)}
	return oneOf(g, bySubject, bySubject, bySubject[:1], script{instruct(pauseConsumer), instruct(resumeConsumer)}, script{instruct(pauseRelay), instruct(resumeRelay)})
}

func (g *generator) rule() script {
	subject, r := g.subject(), oneOf(g, g.rules...)
	if r.perSecond > 0 || g.chance(40) {
		r = rule{perSecond: oneOf(g, 2, 5), fair: r.fair && g.chance(50)}
	}
	s := script{instruct(setRule, "subject", subject, "ordered", r.ordered, "fair", r.fair, "at-once", r.atOnce, "per-second", r.perSecond)}
	if g.chance(20) {
		s = append(s, instruct(setRule, "subject", subject))
	}
	return s
}

func (g *generator) trouble() script {
	which := []any{"subject", g.subject(), "key", oneOf(g, "", "x")}
	return script{instruct(setEndpoint, append(which, "is", oneOf(g, failed, postponed, rejected, busy, snoozed))...), instruct(setEndpoint, which...)}[:1+g.IntN(2)]
}

func (g *generator) deployment() script {
	h := oneOf(g, g.handlers...)
	before := instruct(editFile, "subject", h.subject, "queue", cmp.Or(h.queue, "default"))
	change := instruct(editFile, "subject", h.subject, "queue", oneOf(g, "bulk", "urgent", "urgent", "default", "none"))
	start, stopOld, stopNew := instruct(startProcess, "empty-directory", g.chance(30)), instruct(stopProcess), instruct(stopProcess, "newest", true)
	return oneOf(g,
		script{change, stopOld, start},                 // one process is replaced
		script{change, start, stopOld},                 // blue/green
		script{change, start, stopOld, start, stopOld}, // rolling
		script{change, start, stopNew, before},         // aborted
		script{change, start, stopOld, before, start},  // rolled back
		script{start}, // scaled up
		script{instruct(startProcess, "without-file", true), stopOld, start},
	)
}

func (g *generator) accident() script {
	options := []script{
		{instruct(kill, "newest", g.chance(30)), instruct(startProcess, "empty-directory", g.chance(50))},
		{instruct(restartPostgres)},
		{instruct(passDays)},
	}
	if g.external {
		options = append(options, script{instruct(purge)})
	}
	return oneOf(g, options...)
}

// interleave merges the threads in a random order, keeping the order within each, and inserts waits.
func (g *generator) interleave(threads []script) (s script) {
	for len(threads) > 0 {
		i := g.IntN(len(threads))
		next := threads[i][0]
		if threads[i] = threads[i][1:]; len(threads[i]) == 0 {
			threads = slices.Delete(threads, i, i+1)
		}
		s = append(s, next)
		if next.verb() != editFile && g.chance(55) {
			s = append(s, instruct(waitAWhile, "seconds", oneOf(g, 1, 1, 1, 1, 2, 2, 3, 5, 13)))
		}
	}
	return s
}
