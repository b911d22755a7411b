package differential

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

// This file checks rule 12. It replays the steps of the services to work out which listeners should exist. model_services_test.go
// generates and performs those steps.

// killedCountsFor is the longest time for which a killed process counts as running.
const killedCountsFor = 90 * time.Second

// serviceStep is a step that may begin or end listeners. Its times are real, because only their order and killedCountsFor matter.
type serviceStep struct {
	instruction
	began, returned time.Time
	process         string // the process that it started or ended
	refused         bool   // the process exited with code 2, the migration skipped a listener, or the statement raised JB032
}

// publication is an event to which every listener of every service listens.
type publication struct {
	began, returned time.Time
	err             error    // after an error, it may or may not have been committed
	heardBy         []string // the handler's subject for each committed effect
}

// serviceSubject returns the subject of a service's handler.
func serviceSubject(service, name string) string { return "jobs." + service + "." + name }

// subjects returns the subjects of the service's handlers that the given arguments name.
func (i instruction) subjects(arguments ...string) (subjects []string) {
	for _, argument := range arguments {
		for name := range strings.FieldsFuncSeq(i.text(argument), func(r rune) bool { return r == ',' }) {
			subjects = append(subjects, serviceSubject(i.text("service"), name))
		}
	}
	return subjects
}

// moduleOf returns the module of a handler's subject. The handler "mail-2" is the renamed handler "mail".
func moduleOf(subject string) string {
	module, _, _ := strings.Cut(subject, "-")
	return module
}

// truth is a value of three-valued logic, in which min is "and" and max is "or".
type truth int

const (
	no truth = iota
	maybe
	yes
)

// listenerModel is what the manual implies about the listeners after some steps.
type listenerModel struct {
	exists    map[string]truth     // has an entry for each listener that has ever existed
	declared  map[string]time.Time // when each listener was last stored, or declared by a starting process
	processes []modelProcess
}

type modelProcess struct {
	serviceStep // its start
	running     truth
	killed      time.Time
}

// runs reports whether a process that matches is running.
func (m *listenerModel) runs(matches func(modelProcess) bool) (t truth) {
	for _, p := range where(m.processes, matches) {
		t = max(t, p.running)
	}
	return t
}

func (m *listenerModel) isDeclared(subject string) truth {
	return m.runs(func(p modelProcess) bool { return slices.Contains(p.subjects("listens"), subject) })
}

// replaced returns the listeners that s ends if it is not refused. For a start or a migration, these are the listeners that a new
// listener could be the renamed version of.
func (m *listenerModel) replaced(s serviceStep) []string {
	listens := s.subjects("listens")
	addsNew := slices.ContainsFunc(listens, func(subject string) bool { _, ok := m.exists[subject]; return !ok })
	return where(slices.Collect(maps.Keys(m.exists)), func(subject string) bool {
		return strings.HasPrefix(subject, serviceSubject(s.text("service"), "")) &&
			(s.verb() == retire || slices.Contains(s.subjects("handler"), subject) || addsNew && !slices.Contains(listens, subject))
	})
}

// refuses reports whether jetbox has to refuse s.
func (m *listenerModel) refuses(s serviceStep) (t truth) {
	for _, subject := range m.replaced(s) {
		if s.verb() == migrateService || s.verb() == startService && !slices.Contains(s.subjects("handles"), subject) {
			t = max(t, m.exists[subject])
		} else { // the step ends the listener, unless a running process declares it
			t = max(t, m.isDeclared(subject))
		}
	}
	return t
}

// apply advances the model by one step, and returns whether jetbox had to refuse it. If either outcome is allowed, it follows jetbox.
func (m *listenerModel) apply(s serviceStep) truth {
	for n, p := range m.processes {
		switch {
		case s.verb() == killService && s.process == p.process:
			m.processes[n].running, m.processes[n].killed = maybe, s.returned
		case s.verb() == stopService && s.process == p.process, p.running == maybe && s.began.Sub(p.killed) > killedCountsFor:
			m.processes[n].running = no
		}
	}
	refuses := m.refuses(s)
	accepted := refuses == no || refuses == maybe && !s.refused
	if accepted {
		for _, subject := range m.replaced(s) {
			m.exists[subject] = no
		}
	}
	for _, subject := range s.subjects("listens") {
		if _, hasExisted := m.exists[subject]; accepted || hasExisted && s.verb() == migrateService { // a migration skips only new listeners
			m.exists[subject], m.declared[subject] = yes, s.began
		}
	}
	if accepted && s.verb() == startService {
		m.processes = append(m.processes, modelProcess{serviceStep: s, running: yes})
	}
	for subject, exists := range m.exists {
		isDropped := m.runs(func(p modelProcess) bool {
			return slices.Contains(p.subjects("handles"), subject) && p.began.After(m.declared[subject])
		})
		m.exists[subject] = min(exists, max(m.isDeclared(subject), yes-isDropped))
	}
	return refuses
}

// countListeners returns how many of a module's listeners exist with at least the given certainty.
func countListeners(exists map[string]truth, module string, certainty truth) (n int) {
	for subject, t := range exists {
		if moduleOf(subject) == module && t >= certainty {
			n++
		}
	}
	return n
}

// deliversEachEventOnce checks rule 12. A step takes effect at one instant, so an event that overlaps it gets the listeners from before
// or after it. A module has two listeners only after a rollback across a rename.
func deliversEachEventOnce(h *history, report reporter) {
	m := &listenerModel{exists: map[string]truth{}, declared: map[string]time.Time{}}
	states, modules := []map[string]truth{nil}, map[string]bool{} // states[n] is the result of the first n steps
	for _, s := range h.serviceSteps {
		switch refuses := m.apply(s); {
		case refuses == yes && !s.refused && s.has("listens"):
			report("a listener that may be a renamed one is accepted", nil, s.instruction, "at", wallClock(s.began))
		case refuses == yes && !s.refused:
			report("a listener is removed while a running process declares it", nil, s.instruction, "at", wallClock(s.began))
		case refuses == no && s.refused:
			report("a harmless change of listeners is refused", nil, s.instruction, "at", wallClock(s.began))
		}
		states = append(states, maps.Clone(m.exists))
		for _, subject := range s.subjects("listens", "handles") {
			modules[moduleOf(subject)] = true
		}
	}
	for n, e := range h.publications {
		if e.err != nil && !h.happened(span{0, forever}, nil, restartPostgres) {
			report("an event cannot be published", nil, e.err)
		}
		first := len(where(h.serviceSteps, func(s serviceStep) bool { return s.returned.Before(e.began) }))
		last := len(where(h.serviceSteps, func(s serviceStep) bool { return s.began.Before(e.returned) }))
		for _, module := range slices.Sorted(maps.Keys(modules)) {
			least, most := countListeners(states[first], module, yes), 0
			for _, exists := range states[first : last+1] {
				least, most = min(least, countListeners(exists, module, yes)), max(most, countListeners(exists, module, maybe))
			}
			effects := where(e.heardBy, func(subject string) bool { return moduleOf(subject) == module })
			details := []any{"event", n, "was published at", wallClock(e.began), "and has these effects in", module, effects}
			switch {
			case len(effects) > max(most, 1):
				report("an event has two effects in one module", nil, details...)
			case len(effects) > most:
				report("an event reaches a listener that should not exist", nil, details...)
			case len(effects) < least && e.err == nil && !cancelledSince(h, e.began):
				report("an event is lost", nil, details...)
			}
		}
	}
}

// wallClock formats a time as timeline.txt does.
func wallClock(t time.Time) string { return t.UTC().Format("15:04:05.000") }

// cancelledSince reports whether an operator has cancelled all jobs since t. Only a script that was written by hand does that.
func cancelledSince(h *history, t time.Time) bool {
	return slices.ContainsFunc(h.events, func(e event) bool { return e.verb == cancel && e.filter == filter{} && e.returned.After(t) })
}

// lacksHandler reports whether status may say during l that a listener has no handler.
func lacksHandler(h *history, l look, subject string) bool {
	return !slices.ContainsFunc(h.lives, func(p life) bool { _, ok := p.queues[subject]; return ok && p.covers(l.widened(stallLimit, 0)) })
}

// listenerHistory returns a history with the given steps of the service billing. "publish heard-by=a,b" is an event with effects in the
// handlers a and b. With "early=true", it is published during the previous step. A process is named after its listeners.
func listenerHistory(text string) *history {
	h := &history{}
	for n, i := range parseScript(text) {
		i += " service=billing"
		began := time.Unix(int64(10*n), 0)
		if i.verb() != "publish" {
			s := serviceStep{instruction: i, began: began, returned: began.Add(5 * time.Second), process: i.text("process"), refused: i.has("refused")}
			if i.verb() == startService {
				s.process = i.text("listens")
			}
			h.serviceSteps = append(h.serviceSteps, s)
			continue
		}
		if i.has("early") {
			began = began.Add(-8 * time.Second)
		}
		h.publications = append(h.publications, publication{began: began, returned: began.Add(time.Second), heardBy: i.subjects("heard-by")})
	}
	return h
}

func TestRules_KnowWhenAListenerExists(t *testing.T) {
	t.Parallel()
	const (
		lost, duplicated, outlived = "an event is lost", "an event has two effects in one module", "an event reaches a listener that should not exist"

		running = "start-service listens=a; "
		stopped = running + "stop-service process=a; "
		killed  = running + "kill-service process=a; "
		renamed = stopped + "start-service listens=a-2 handles=a; "
		dropped = "start-service handles=a; "
	)
	for text, want := range map[string]string{
		"migrate-service listens=a; publish":                          lost,
		stopped + "publish":                                           lost,
		running + dropped + "publish":                                 lost,
		renamed + "publish early=true":                                lost,
		"start-service handles=a; " + stopped + "publish":             lost,
		running + "publish heard-by=a,a":                              duplicated,
		renamed + "publish early=true heard-by=a,a-2":                 duplicated,
		running + "start-service listens=a-2; publish heard-by=a,a-2": duplicated,
		stopped + "start-service handles=a; publish heard-by=a":       outlived,
		stopped + "remove-listener handler=a; publish heard-by=a":     outlived,
		killed + "retire; publish heard-by=a":                         outlived,

		running + dropped + "stop-service process=a; publish heard-by=a": outlived,

		stopped + "migrate-service listens=a-2":            "a listener that may be a renamed one is accepted",
		running + "retire":                                 "a listener is removed while a running process declares it",
		stopped + "remove-listener handler=a refused=true": "a harmless change of listeners is refused",

		running + "publish early=true":                                                "",
		running + "start-service listens=a-2 refused=true; publish heard-by=a":        "",
		renamed + "publish early=true heard-by=a; publish heard-by=a-2":               "",
		renamed + "start-service listens=a; publish heard-by=a,a-2":                   "",
		killed + "start-service handles=a; publish heard-by=a; publish":               "",
		killed + "remove-listener handler=a refused=true; publish heard-by=a; retire": "",
	} {
		found := check(listenerHistory(text))
		if want == "" && len(found) > 0 || want != "" && !shows(found, fmt.Sprint("rule 12: ", want)) {
			t.Errorf("%q shows %q, want %q", text, found, want)
		}
	}
}
