package differential

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// workload exercises one feature. The differential test runs it as a whole, so its outcome must not depend on timing, and
// crashes may cost its messages some attempts. The model test combines its handlers, rules and jobs with those of others.
type workload struct {
	name     string
	handlers []handler // a subject without a handler here has a SQL handler that succeeds
	rules    []rule
	jobs     []messages // sent during the situation, after start
	// modelOnly marks a workload whose outcome depends on timing, or that needs further streams.
	modelOnly bool

	// Only the differential test performs these optional actions.
	prepare action // runs before the installation is put into the situation under test
	start   action // runs during the situation, so it must not wait for a relay or a worker
	finish  action // runs when messages are being processed again
}

func (w workload) String() string { return w.name }

// begin returns the action that the workload performs during the situation.
func (w workload) begin() action {
	var actions []action
	if w.start != nil {
		actions = append(actions, w.start)
	}
	for _, m := range w.jobs {
		actions = append(actions, send(m))
	}
	return inOrder(actions...)
}

func comparableWorkloads() []workload {
	return slices.DeleteFunc(slices.Clone(workloads), func(w workload) bool { return w.modelOnly })
}

// rule is a rule for order or limits. A limit of zero means no limit.
type rule struct {
	subject           string // see fullSubject
	ordered, fair     bool
	atOnce, perSecond int
	perSecondPerKey   int // only for the model test
}

func (r rule) yaml() string {
	text := fmt.Sprintf("{subject: %q, ordered: %t, fair: %t", fullSubject(r.subject), r.ordered, r.fair)
	if r.atOnce > 0 {
		text += fmt.Sprint(", at_once: ", r.atOnce)
	}
	if r.perSecond > 0 {
		text += fmt.Sprint(", per_second: ", r.perSecond)
	}
	return text + "}"
}

var concurrencyLimit = rule{subject: "limited", atOnce: 2}

var workloads = []workload{
	{
		name:    "a subject without a consumer",
		prepare: send(messages{subject: "jobs.unclaimed", label: "unclaimed-early", count: 1, want: never}),
		start:   send(messages{subject: "jobs.unclaimed", label: "unclaimed", count: 2, want: never}),
	},
	{name: "SQL handler", jobs: []messages{{subject: "sql", count: 30, want: done}}},
	{
		name:     "retries",
		handlers: []handler{{subject: "flaky-sql", via: viaSQL, does: flaky}, {subject: "flaky-http", via: viaHTTP, does: flaky}},
		jobs:     []messages{{subject: "flaky-sql", count: 3, want: done}, {subject: "flaky-http", count: 3, want: done}},
	},
	{
		name:     "a retry that waits in Postgres",
		handlers: []handler{{subject: "postponed", via: viaHTTP}},
		start:    setTrouble("postponed", postponed),
		jobs:     []messages{{subject: "postponed", count: 2, want: done}},
		finish: inOrder(awaitAll("postponed", "s.status = 'queued' AND s.run_at > now() + interval '1 minute'"),
			setTrouble("postponed", ""), commandOn("postponed", "retry")),
	},
	{
		name:     "dead letters and on_dead",
		handlers: []handler{{subject: "doomed", via: viaSQL, does: fails, settings: "max_attempts: 3, on_dead: jobs.run.compensate"}},
		jobs:     []messages{{subject: "doomed", count: 3, want: dead}},
		finish:   awaitEffects("compensate", "doomed", 3),
	},
	{
		name:     "redrive",
		handlers: []handler{{subject: "redriven", via: viaHTTP}},
		prepare: inOrder(setTrouble("redriven", rejected), send(messages{subject: "redriven", count: 5, want: done}),
			awaitAll("redriven", "s.status = 'dead'")),
		start: inOrder(setTrouble("redriven", ""), commandOn("redriven", "dead", "redrive")),
	},
	{
		name:     "discard",
		handlers: []handler{{subject: "discarded", via: viaSQL, does: fails, settings: "max_attempts: 1"}},
		prepare:  inOrder(send(messages{subject: "discarded", count: 2, want: cancelled}), awaitAll("discarded", "s.status = 'dead'")),
		start:    commandOn("discarded", "dead", "discard", "--yes"),
	},
	{
		name:     "cancel",
		handlers: []handler{{subject: "cancelled", via: viaSQL, does: fails, settings: "give_up_after: 7d"}},
		start: inOrder(
			send(messages{subject: "cancelled", count: 2, want: cancelled}), commandOn("cancelled", "cancel"),
			send(messages{subject: "sql", label: "cancelled-delayed", count: 1, delay: time.Hour, want: cancelled}),
			send(messages{subject: "cancelled", label: "cancelled-late", count: 2, want: cancelled})),
		finish: inOrder(commandOn("cancelled-delayed", "cancel"), awaitAll("cancelled-late", "s.attempts > 0"), commandOn("cancelled-late", "cancel")),
	},
	{
		name:     "cancel by filter",
		handlers: []handler{{subject: "filtered.*", via: viaSQL, does: fails, settings: "give_up_after: 7d"}},
		start: inOrder(
			send(messages{subject: "filtered.early", count: 20, want: cancelled}),
			send(messages{subject: "filtered.early", label: "filtered-delayed", count: 2, delay: time.Hour, want: cancelled}),
			send(messages{subject: "filtered.late", count: 3, want: cancelled}),
			invoke("cancel", "--subject", "jobs.run.filtered.early", "--yes")),
		finish: inOrder(awaitAll("filtered.late", "s.attempts > 0"), invoke("cancel", "--subject", "jobs.run.filtered.*", "--status", "retrying", "--yes")),
	},
	{
		name:    "a paused subject",
		prepare: invoke("pause", "subject", "jobs.run.*.paused"),
		start:   inOrder(send(messages{subject: "plain.paused", count: 10, want: done}), send(messages{subject: "ordered.paused", count: 12, keys: 2, want: done})),
		finish: inOrder(awaitAll("plain.paused", "s.status = 'queued' AND s.waits_for LIKE '%resumed' AND s.attempts = 0"),
			awaitAll("ordered.paused", "s.status = 'queued'"), invoke("resume", "subject", "jobs.run.*.paused")),
	},
	{
		name:     "a named queue",
		handlers: []handler{{subject: "jobs.bulk", via: viaHTTP, queue: "bulk"}},
		jobs:     []messages{{subject: "jobs.bulk", label: "bulk", count: 9, want: done}},
	},
	{
		name: "unique keys and debounce",
		jobs: []messages{
			{subject: "unique", count: 3, uniqueKey: true, want: anyEnd},
			{subject: "debounced", count: 3, uniqueKey: true, debounce: time.Second, want: anyEnd},
		},
	},
	{name: "delayed messages", jobs: []messages{{subject: "delayed", count: 3, delay: 2 * time.Second, want: done}}},
	{
		name:     "batch",
		handlers: []handler{{subject: "member", via: viaSQL, does: failsFirstJob, settings: "max_attempts: 6"}},
		jobs:     []messages{{subject: "member", count: 5, batch: true, want: anyEnd}},
	},
	{
		name: "next steps and declined results",
		handlers: []handler{
			{subject: "first", via: viaCommand, settings: "then: jobs.run.second"},
			{subject: "second", via: viaSQL, does: declines, settings: "then: jobs.run.unreachable, on_declined: jobs.run.third"},
		},
		jobs:   []messages{{subject: "first", count: 3, want: done}},
		finish: awaitEffects("third", "first", 3),
	},
	{
		name:     "answers",
		handlers: []handler{{subject: "asks", via: viaHTTP, later: true, settings: "then: jobs.run.answered"}},
		jobs:     []messages{{subject: "asks", count: 3, want: done}},
		finish: inOrder(awaitAll("asks", "s.waits_for = 'its answer'"),
			withPrefix("asks", func(prefix string) action { return execute(answerAllSQL, prefix) }), awaitEffects("answered", "asks", 3)),
	},
	{name: "large payloads", jobs: []messages{{subject: "large", count: 2, padding: 1_200_000, want: done}}},
	{
		name:   "schedule",
		jobs:   []messages{{subject: "periodic", label: "schedule", periodic: true}},
		finish: awaitEffects("periodic", "schedule", 1),
	},
	{name: "a message near the end of the inbox's retention", jobs: []messages{{subject: "old", count: 2, age: 10 * 24 * time.Hour, want: anyEnd}}},
	{
		name:     "concurrency and rate limits",
		rules:    []rule{concurrencyLimit, {subject: "paced", perSecond: 5, fair: true}},
		handlers: []handler{{subject: "limited", via: viaHTTP}},
		jobs:     []messages{{subject: "limited", count: 8, want: done}, {subject: "paced", count: 10, keys: 2, want: done}},
	},
	{
		name:     "ordered keys",
		rules:    []rule{{subject: "ordered.>", ordered: true}},
		handlers: []handler{{subject: "ordered.flaky", via: viaSQL, does: flaky}, {subject: "ordered.command", via: viaCommand, settings: "timeout: 1h"}},
		jobs: []messages{
			{subject: "ordered.sql", count: 30, keys: 3, want: done},
			{subject: "ordered.flaky", count: 4, keys: 2, want: done},
			{subject: "ordered.command", count: 16, keys: 2, want: done},
		},
	},
	{
		name: "HTTP handler",
		// The slow calls are long enough for the worker to list them in jetbox.running.
		handlers: []handler{{subject: "http", via: viaHTTP}, {subject: "slow", via: viaHTTP, takes: 4 * time.Second}},
		jobs: []messages{
			{subject: "slow", count: 2, want: done},
			{subject: "http", count: 10, want: done},
			// A steady flow keeps calls in flight without occupying all of the worker's slots.
			{subject: "http", label: "http-flow", count: 100, spacing: 50 * time.Millisecond, want: done},
		},
	},
	{
		name:     "command handler",
		handlers: []handler{{subject: "command", via: viaCommand}},
		jobs:     []messages{{subject: "command", count: 20, want: done}},
	},
	{name: "a cursor", modelOnly: true, handlers: []handler{{subject: "export", via: viaCommand, does: savesCursor}}},
	{name: "a job that enqueues the next one", modelOnly: true, handlers: []handler{{subject: "page", via: viaSQL, does: enqueuesPages}}},
	{
		name: "handlers that finish their job in their own transaction", modelOnly: true,
		handlers: []handler{{subject: "pay", via: viaHTTP, does: answers}, {subject: "claim", via: viaHTTP, does: claims}},
	},
	{name: "a subscription", modelOnly: true, handlers: []handler{{subject: importedSubject, via: viaSQL}}},
	{name: "events for other services", modelOnly: true, jobs: []messages{{subject: publishedSubject, count: 3}}},
}

const answerAllSQL = `SELECT jetbox.answer(id, json_build_object('name', name)) FROM app.sent WHERE starts_with(name, $1)`

// setTrouble returns an action that makes the calls for a subject end with the given outcome.
func setTrouble(subject string, result outcome) action {
	return func(_ context.Context, in *installation) error {
		in.endpoint.setTrouble(fullSubject(subject), "", result)
		return nil
	}
}
