package migrations_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// listenerScript performs the steps of a deployment with the SQL that workers, migrations and operators use.
type listenerScript struct {
	t         *testing.T
	db        *pgxpool.Pool
	processes map[string]map[string]any // declarations by the name of the process
}

// parseHandlers reads words such as "mail" for a handler, and "mail=orders.>" for one that listens.
func parseHandlers(words []string) (known []string, listeners []map[string]string) {
	for _, word := range words {
		name, pattern, listens := strings.Cut(word, "=")
		if known = append(known, "jobs."+name); listens {
			listeners = append(listeners, map[string]string{"subject": "jobs." + name, "pattern": pattern})
		}
	}
	return known, listeners
}

// as returns the text that sql returns for a role, or its error.
func (s listenerScript) as(role, sql string, args ...any) (result string) {
	err := pgx.BeginFunc(s.t.Context(), s.db, func(tx pgx.Tx) error {
		if _, err := tx.Exec(s.t.Context(), `SET LOCAL ROLE jetbox_`+role); err != nil {
			return err
		}
		return tx.QueryRow(s.t.Context(), sql, args...).Scan(&result)
	})
	if err != nil {
		return err.Error()
	}
	return result
}

func (s listenerScript) renew(process string) string {
	return s.as("worker", `SELECT '' FROM jetbox.declare_queue($1)`, s.processes[process])
}

// start starts a process. Its name is that of its program, optionally followed by a dash and a version.
func (s listenerScript) start(process string, handlers []string) string {
	program, _, _ := strings.Cut(process, "-")
	known, listeners := parseHandlers(handlers)
	d := map[string]any{
		"worker": uuid.New(), "stream": "JOBS", "consumer": program, "program": program, "handled": known, "known": known,
		"consumers": []string{program}, "subjects": "", "fallback": false, "config": fmt.Sprint(handlers),
	}
	if listeners != nil {
		d["listeners"] = listeners
	}
	result := s.as("worker", `SELECT to_json(started_at)::text FROM jetbox.register_worker($1)`, d)
	if !json.Valid([]byte(result)) {
		return result
	}
	d["started_at"], s.processes[process] = json.RawMessage(result), d
	return s.renew(process)
}

// publish returns the handlers that an event reaches. The publishing process of program "app" defines the given listeners.
func (s listenerScript) publish(event string, handlers []string) string {
	_, listeners := parseHandlers(handlers)
	id := uuid.NewString()
	if refusal := s.as("producer", `SELECT '' FROM jetbox.insert_event($1, '1', $2, NULL, NULL, program => 'app', listeners => $3)`, event, id, listeners); refusal != "" {
		return refusal
	}
	return ask[string](s.t, s.db, `SELECT coalesce(string_agg(substr(subject, 6), ' ' ORDER BY subject), '') FROM jetbox.outbox WHERE key = $1`, id)
}

func (s listenerScript) perform(verb, object string, rest []string) string {
	switch verb {
	case "start":
		return s.start(object, rest)
	case "renew":
		return s.renew(object)
	case "stop":
		return s.as("worker", `SELECT '' FROM jetbox.withdraw_queue($1)`, s.processes[object]["worker"])
	case "cut-off":
		must(s.t, s.db, `UPDATE jetbox.worker_handlers SET expires_at = now() - interval '1s' WHERE worker = $1`, s.processes[object]["worker"])
		return ""
	case "migrate":
		_, listeners := parseHandlers(rest)
		return s.as("worker", `SELECT coalesce(min(reason), '') FROM jetbox.store_listeners($1, $2) reason`, object, listeners)
	case "dead":
		return s.as("worker", `SELECT min('') FROM (SELECT count(*) FROM jetbox.end_unhandled_listeners(ARRAY['jobs.' || $1])) ended`, object)
	case "remove":
		return s.as("operator", `SELECT min('') FROM jetbox.remove_listener('jobs.' || $1)`, object)
	case "retire":
		return s.as("operator", `DELETE FROM jetbox.program WHERE name = $1 RETURNING ''`, object)
	case "state":
		return s.as("api", `SELECT state FROM jetbox.listener_state WHERE subject = 'jobs.' || $1`, object)
	case "publish":
		return s.publish(object, rest)
	}
	return "unknown step"
}

// In each script, "step -> text" expects that result, and "step ! text" expects a refusal that contains the text.
var listenerScripts = map[string]string{
	"an unnamed service restarts beside another": `start app-search search=users.>; start app-mail mail=orders.>; stop app-mail; renew app-search
		publish orders.placed -> mail; state mail -> no_handler`,
	"a worker loses Postgres": `start app-mail mail=orders.>; start app-search search=users.>; cut-off app-mail; renew app-search; publish orders.placed -> mail`,
	"a canary restarts beside the old version": `start app-1 mail; start app-2 mail=orders.>; stop app-2; renew app-1; publish orders.placed -> mail
		state mail -> undeclared; start app-3 mail; publish orders.placed`,
	"a rolling deployment removes the listener": `start app-1 mail=orders.>; start app-2 mail; renew app-1; publish orders.placed -> mail; stop app-1; publish orders.placed`,
	"its removal is aborted":                    `start app-1 mail=orders.>; start app-2 mail; stop app-2; stop app-1; publish orders.placed -> mail; state mail -> stopped`,
	"a process returns after its listener has ended": `start app-1 mail=orders.>; start app-2 mail; cut-off app-1; renew app-2; publish orders.placed
		renew app-1; publish orders.placed -> mail; stop app-1; publish orders.placed`,
	"a process without the listener reconnects": `start app-1 mail; start app-2 mail=orders.>; cut-off app-1; renew app-2; stop app-2; renew app-1; publish orders.placed -> mail`,
	"the program gets a name":                   `start app mail=orders.>; stop app; start shop mail=orders.>; stop shop; retire app; publish orders.placed -> mail; start shop mail; publish orders.placed`,
	"the handler is removed": `start app-1 mail=orders.>; dead mail; publish orders.placed -> mail; stop app-1; start app-2 other; publish orders.placed -> mail
		dead mail; publish orders.placed`,
	"an operator removes it": `start app mail=orders.>; remove mail ! running process; stop app; remove mail; publish orders.placed`,
	"its program is retired": `start shop mail=orders.>; start app search=orders.>; retire shop ! still running; stop shop; retire shop; publish orders.placed -> search`,

	"a migration stores it":           `start app-1 mail; migrate app mail=orders.>; renew app-1; publish orders.placed -> mail`,
	"its program never starts":        `migrate shop mail=orders.>; retire shop; publish orders.placed`,
	"a migration skips a rename":      `start app mail=orders.>; migrate app new=orders.placed audit=users.* ! jetbox listener remove jobs.mail; publish orders.placed -> mail; publish users.a -> audit`,
	"a migration has a wrong subject": `migrate app a.>=orders.> ! single subject; migrate app a=orders.>.a ! cannot listen; migrate app a=orders.a* ! cannot listen; migrate app a=*.*.>`,
	"the publisher defines it":        `publish orders.placed mail=orders.> mail=*.placed -> mail; publish orders.placed`,
	"the publisher adds a second one": `start app mail=orders.>; publish orders.placed mail=orders.> search=orders.> -> mail search`,
	"the publisher has renamed it":    `start app mail=orders.>; start shop audit=orders.>; publish orders.placed new=orders.> -> audit mail`,
	"the publisher's has ended":       `start app-1 mail=orders.>; stop app-1; start app-2 mail; publish orders.placed mail=orders.>`,

	"a rolling deployment renames it": `start app-1 mail=orders.>; start app-2 new=orders.placed ! keep the subject jobs.mail; start app-2 new=orders.placed mail ! worker.consumer
		stop app-1; start app-2 new=orders.placed ! jetbox listener remove jobs.mail; publish orders.placed -> mail
		start app-2 new=orders.placed mail; publish orders.placed -> new`,
	"a rename is rolled back":            `start app-1 mail=orders.>; stop app-1; remove mail; start app-2 new=orders.>; start app-1 mail=orders.>; publish orders.placed -> mail new`,
	"a second listener is added":         `start app-1 mail=orders.placed; start app-2 mail=orders.> search=orders.placed; publish orders.placed -> mail search`,
	"some events move to another":        `start app-1 mail=orders.>; start app-2 mail=orders.placed refund=orders.cancelled ! remove jobs.mail --pattern 'orders.>'`,
	"one widens, and another is removed": `start app-1 mail=orders.placed search=orders.placed; start app-2 mail=orders.> search; publish orders.placed -> mail search`,
	"a second program listens":           `start app mail=orders.>; start shop search=orders.>; publish orders.placed -> mail search`,

	"the event has a stored listener's subject": `migrate app mail=orders.>; publish jobs.mail ! use enqueue`,
	"the event has a handler's subject": `start app-1 pay; publish jobs.pay ! use enqueue; publish jobs.other; start app-2 pay audit=jobs.*; publish jobs.pay -> audit
		stop app-2; remove audit; publish jobs.pay`,
}

func TestListener_GetsEachEventOnceUntilItEnds(t *testing.T) {
	t.Parallel()
	for name, script := range listenerScripts {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := listenerScript{t, testenv.Database(t), map[string]map[string]any{}}
			for _, line := range strings.FieldsFunc(script, func(r rune) bool { return r == ';' || r == '\n' }) {
				step, refusal, isRefused := strings.Cut(line, " ! ")
				step, want, _ := strings.Cut(step, " -> ")
				words := strings.Fields(step)
				if got := s.perform(words[0], words[1], words[2:]); isRefused && !strings.Contains(got, refusal) || !isRefused && got != want {
					t.Fatalf("%s: got %q", line, got)
				}
			}
		})
	}
}

func TestKeyPrefix_StaysWithASubjectOnAWorkQueue(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ('JOBS', '^jobs[.]', true), ('EVENTS', '^events[.]', false)`)
	for _, tt := range []struct{ program, handlers, want string }{
		{"worker", "{jobs.pay, jobs.mail.>, events.a}", `{"events.a": "worker", "jobs.pay": "worker", "jobs.mail.>": "worker"}`},
		{"billing", "{jobs.pay, jobs.mail.a, jobs.new, events.a}", `{"events.a": "billing", "jobs.new": "billing", "jobs.pay": "worker", "jobs.mail.a": "worker"}`},
		{"shop", "{jobs.pay, jobs.new}", `{"jobs.new": "billing", "jobs.pay": "worker"}`},
	} {
		if got := ask[string](t, db, `SELECT jetbox.key_prefixes($1, $2::text::text[])::text`, tt.program, tt.handlers); got != tt.want {
			t.Errorf("the prefixes of %s are %s, want %s", tt.program, got, tt.want)
		}
	}
}
