package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/streams"
)

// place is where the file has an entry.
type place struct{ at string }

// At is the place as file:line:column.
func (p place) At() string { return p.at }

func (p *place) foundAt(at string) { p.at = at }

// mistakes are found by comparing keys. Each key by itself has a good value.
type mistakes []error

type note func(wrong bool, format string, args ...any)

// of returns what notes the mistakes of an entry.
func (m *mistakes) of(at, entry string) note {
	return func(wrong bool, format string, args ...any) {
		if wrong {
			*m = append(*m, fmt.Errorf("%s: %s: %w", at, entry, fmt.Errorf(format, args...)))
		}
	}
}

func (f File) check(file string) mistakes {
	var m mistakes
	f.checkOutbox(&m)
	for _, h := range f.Worker.Handlers {
		h.check(&m)
		h.checkVariables(m.of(h.at, "handler for "+h.Subject))
	}
	f.checkWorkerStream(m.of(file, "worker.stream"))
	f.checkWorkerSubjects(&m, file)
	f.checkSteps(&m)
	f.checkDatabases(&m)
	return m
}

var variable = regexp.MustCompile(`\$\{[A-Za-z_][A-Za-z0-9_]*\}|\{\{.*\}\}|^(?:Bearer|Basic) \$[A-Za-z_]+|^\$[A-Z_][A-Z0-9_]*$`)

// checkVariables finds what other programs replace by a variable. jetbox sends it as it stands.
func (h Handler) checkVariables(wrong note) {
	for name, value := range h.Headers {
		found := variable.FindString(value)
		wrong(found != "", "headers: %s has %s, which nothing replaces: write headers_from_env: {%[1]s: VARIABLE}, and the whole value into that variable", name, found)
	}
	found := variable.FindString(h.HTTP)
	wrong(found != "", "http: %s stands in it, and nothing replaces that: write the whole address", found)
}

// checkWorkerStream finds a name that differs from a declared one by its case alone. Streams that the file does not declare
// may be there, too.
func (f File) checkWorkerStream(wrong note) {
	if slices.ContainsFunc(f.Streams, func(s Stream) bool { return s.Name == f.Worker.Stream }) {
		return
	}
	for _, s := range f.Streams {
		wrong(strings.EqualFold(s.Name, f.Worker.Stream), "there is no stream %s: write %s", f.Worker.Stream, s.Name)
	}
}

// checkWorkerSubjects finds subjects that the worker's stream never holds, if the file declares it: the messages meant
// would all be dead letters. It also finds handlers whose subject worker.subjects leaves out.
func (f File) checkWorkerSubjects(m *mistakes, file string) {
	declared := f.StreamConfigs()
	i := slices.IndexFunc(declared, func(s jetstream.StreamConfig) bool { return f.Worker.Stream == "" || s.Name == f.Worker.Stream })
	held := func(at, what, subject string) {
		if i >= 0 && len(f.Databases) == 0 {
			name, carried := declared[i].Name, streams.Carried(declared[i])
			m.of(at, what)(!streams.Overlap(carried, []string{subject}), "stream %s takes only %s: correct one of them", name, strings.Join(carried, ", "))
		}
	}
	for _, h := range f.Worker.Handlers {
		held(h.at, "handler for "+h.Subject, h.Subject)
		m.of(h.at, "handler for "+h.Subject)(!streams.Overlap(f.Worker.Subjects, []string{h.Subject}),
			"worker.subjects does not include it: add it there, or remove the handler")
	}
	for _, subject := range f.Worker.Subjects {
		held(file, "worker.subjects: "+subject, subject)
	}
}

// checkSteps finds handlers whose next message no stream of the file takes, or that leads in a circle. If the file declares
// no streams, only jetbox doctor can check the first: it asks the database.
func (f File) checkSteps(m *mistakes) {
	for _, key := range []string{"then", "on_declined", "on_dead"} {
		var from, to []string
		for _, h := range f.Worker.Handlers {
			next := map[string]string{"then": h.Then, "on_declined": h.OnDeclined, "on_dead": h.OnDead}[key]
			from, to = append(from, h.Subject), append(to, next)
			m.of(h.at, "handler for "+h.Subject)(next != "" && len(f.Streams) > 0 && f.taking(next) == 0,
				"%s: no stream takes %s: add it to the subjects of one", key, next)
		}
		if i := streams.Circle(from, to); i >= 0 {
			m.of(f.Worker.Handlers[i].at, "handler for "+from[i])(true, "%s: %s leads in a circle: each message would go round without end", key, to[i])
		}
	}
}
