package differential

import (
	"context"
	"fmt"
	"time"
)

// workload exercises one feature. Its outcome must not depend on timing, and crashes may cost its messages some attempts.
type workload struct {
	name string
	// handlers and rules are entries of jetbox.yaml. ENDPOINT is replaced with the URL of the endpoint, and COMMAND with a
	// command that records its calls. A subject without a handler here is handled by the SQL function app.handle.
	handlers, rules []string

	prepare action // optional; runs before the installation is put into the situation under test
	start   action // runs during the situation, so it must not wait for a relay or a worker
	finish  action // optional; runs when messages are being processed again
}

func (w workload) String() string { return w.name }

var workloads = []workload{
	{
		name:    "a subject without a consumer",
		prepare: send(messages{subject: "jobs.unclaimed", label: "unclaimed-early", count: 1, want: never}),
		start:   send(messages{subject: "jobs.unclaimed", label: "unclaimed", count: 2, want: never}),
	},
	{
		name:  "SQL handler",
		start: send(messages{subject: "sql", count: 30, want: done}),
	},
	{
		name: "retries",
		handlers: []string{
			`{subject: jobs.run.flaky-sql, sql: app.flaky}`,
			`{subject: jobs.run.flaky-http, http: "ENDPOINT/flaky"}`,
		},
		start: inOrder(send(messages{subject: "flaky-sql", count: 3, want: done}), send(messages{subject: "flaky-http", count: 3, want: done})),
	},
	{
		name:     "a retry that waits in Postgres",
		handlers: []string{`{subject: jobs.run.postponed, http: "ENDPOINT/postpones-while-broken"}`},
		start:    inOrder(setBroken("postponed", true), send(messages{subject: "postponed", count: 2, want: done})),
		finish: inOrder(awaitAll("postponed", "s.status = 'queued' AND s.run_at > now() + interval '1 minute'"),
			setBroken("postponed", false), commandOn("postponed", "retry")),
	},
	{
		name:     "dead letters and on_dead",
		handlers: []string{`{subject: jobs.run.doomed, sql: app.fail, max_attempts: 3, on_dead: jobs.run.compensate}`},
		start:    send(messages{subject: "doomed", count: 3, want: dead}),
		finish:   awaitEffects("compensate", "doomed", 3),
	},
	{
		name:     "redrive",
		handlers: []string{`{subject: jobs.run.redriven, http: "ENDPOINT/rejects-while-broken"}`},
		prepare: inOrder(setBroken("redriven", true), send(messages{subject: "redriven", count: 5, want: done}),
			awaitAll("redriven", "s.status = 'dead'")),
		start: inOrder(setBroken("redriven", false), commandOn("redriven", "dead", "redrive")),
	},
	{
		name:     "discard",
		handlers: []string{`{subject: jobs.run.discarded, sql: app.fail, max_attempts: 1}`},
		prepare:  inOrder(send(messages{subject: "discarded", count: 2, want: cancelled}), awaitAll("discarded", "s.status = 'dead'")),
		start:    commandOn("discarded", "dead", "discard", "--yes"),
	},
	{
		name:     "cancel",
		handlers: []string{`{subject: jobs.run.cancelled, sql: app.fail, give_up_after: 7d}`},
		start: inOrder(
			send(messages{subject: "cancelled", count: 2, want: cancelled}), commandOn("cancelled", "cancel"),
			send(messages{subject: "sql", label: "cancelled-delayed", count: 1, delay: time.Hour, want: cancelled}),
			send(messages{subject: "cancelled", label: "cancelled-late", count: 2, want: cancelled})),
		finish: inOrder(commandOn("cancelled-delayed", "cancel"), awaitAll("cancelled-late", "s.attempts > 0"), commandOn("cancelled-late", "cancel")),
	},
	{
		name:     "cancel by filter",
		handlers: []string{`{subject: "jobs.run.filtered.*", sql: app.fail, give_up_after: 7d}`},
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
		handlers: []string{`{subject: jobs.bulk, http: "ENDPOINT/ok", queue: bulk}`},
		start:    send(messages{subject: "jobs.bulk", label: "bulk", count: 9, want: done}),
	},
	{
		name: "unique keys and debounce",
		start: inOrder(
			send(messages{subject: "unique", count: 3, uniqueKey: true, want: anyEnd}),
			send(messages{subject: "debounced", count: 3, uniqueKey: true, debounce: time.Second, want: anyEnd})),
	},
	{
		name:  "delayed messages",
		start: send(messages{subject: "delayed", count: 3, delay: 2 * time.Second, want: done}),
	},
	{
		name:     "batch",
		handlers: []string{`{subject: jobs.run.member, sql: app.fail_first, max_attempts: 6}`},
		start:    send(messages{subject: "member", count: 5, batch: true, want: anyEnd}),
	},
	{
		name: "next steps and declined results",
		handlers: []string{
			`{subject: jobs.run.first, exec: COMMAND, then: jobs.run.second}`,
			`{subject: jobs.run.second, sql: app.decline, then: jobs.run.unreachable, on_declined: jobs.run.third}`,
		},
		start:  send(messages{subject: "first", count: 3, want: done}),
		finish: awaitEffects("third", "first", 3),
	},
	{
		name:     "answers",
		handlers: []string{`{subject: jobs.run.asks, http: "ENDPOINT/ok", answers: later, then: jobs.run.answered}`},
		start:    send(messages{subject: "asks", count: 3, want: done}),
		finish: inOrder(awaitAll("asks", "s.waits_for = 'its answer'"),
			withPrefix("asks", func(prefix string) action { return execute(answerSQL, prefix) }), awaitEffects("answered", "asks", 3)),
	},
	{
		name:  "large payloads",
		start: send(messages{subject: "large", count: 2, padding: 1_200_000, want: done}),
	},
	{
		name: "schedule",
		prepare: withPrefix("schedule", func(prefix string) action {
			return inOrder(execute(everySQL, prefix), await("the relay to plan the next run", `SELECT next_at IS NOT NULL FROM jetbox.repeat`))
		}),
		start:  execute(`UPDATE jetbox.repeat SET next_at = now(); SELECT jetbox.announce()`),
		finish: awaitEffects("periodic", "schedule", 1),
	},
	{
		name:  "a message near the end of the inbox's retention",
		start: send(messages{subject: "old", count: 2, age: 10 * 24 * time.Hour, want: anyEnd}),
	},
	{
		name: "concurrency and rate limits",
		rules: []string{
			fmt.Sprintf(`{subject: jobs.run.limited, at_once: %d}`, concurrencyLimit),
			`{subject: jobs.run.paced, per_second: 5, fair: true}`,
		},
		handlers: []string{`{subject: jobs.run.limited, http: "ENDPOINT/limited"}`},
		start:    inOrder(send(messages{subject: "limited", count: 8, want: done}), send(messages{subject: "paced", count: 10, keys: 2, want: done})),
	},
	{
		name:  "ordered keys",
		rules: []string{`{subject: "jobs.run.ordered.>", ordered: true}`},
		handlers: []string{
			`{subject: jobs.run.ordered.flaky, sql: app.flaky}`,
			`{subject: jobs.run.ordered.command, exec: COMMAND, timeout: 1h}`,
		},
		start: inOrder(
			send(messages{subject: "ordered.sql", count: 30, keys: 3, want: done}),
			send(messages{subject: "ordered.flaky", count: 4, keys: 2, want: done}),
			send(messages{subject: "ordered.command", count: 16, keys: 2, want: done})),
	},
	{
		name:     "HTTP handler",
		handlers: []string{`{subject: jobs.run.http, http: "ENDPOINT/ok"}`, `{subject: jobs.run.slow, http: "ENDPOINT/slow"}`},
		start: inOrder(
			send(messages{subject: "slow", count: 2, want: done}),
			send(messages{subject: "http", count: 10, want: done}),
			// A steady flow keeps calls in flight without occupying all of the worker's slots.
			send(messages{subject: "http", label: "http-flow", count: 100, spacing: 50 * time.Millisecond, want: done})),
	},
	{
		name:     "command handler",
		handlers: []string{`{subject: jobs.run.command, exec: COMMAND}`},
		start:    send(messages{subject: "command", count: 20, want: done}),
	},
}

const (
	answerSQL = `SELECT jetbox.answer(id, json_build_object('name', name)) FROM app.sent WHERE starts_with(name, $1)`
	// everySQL creates a schedule that fires only on leap days. The workload makes it due manually, so it runs exactly once.
	everySQL = `SELECT jetbox.every('leap-day', '0 0 29 2 *', 'jobs.run.periodic', json_build_object('name', $1 || 'run'))`
)

// setBroken returns an action that breaks or fixes the endpoint for a subject.
func setBroken(subject string, broken bool) action {
	return func(_ context.Context, in *installation) error {
		in.endpoint.setBroken("jobs.run."+subject, broken)
		return nil
	}
}
