package endings_test

import (
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/outbox"
)

// waiter is a feature that waits for a message to finish.
type waiter struct {
	// These fields select the feature: a subject rule, a shared unique_key, a batch, a payload that is too large for NATS, a
	// cron schedule, two consuming services, or a delay during which messages with the same unique_key are merged.
	rule                                    outbox.Rule
	unique, batch, large, repeats, services bool
	wait                                    time.Duration
	// still is called after the message has finished. It describes what is wrong with the feature's state, or returns "" if the
	// state is correct.
	still func(l *lab, c *cell) string
}

// waiters lists all features that wait for a message to finish.
var waiters = map[string]waiter{
	"nothing":                 {},
	"ordered key":             {rule: outbox.Rule{Ordered: true}},
	"skipping key":            {rule: outbox.Rule{Ordered: true, SkipDead: true}},
	"at once":                 {rule: outbox.Rule{AtOnce: 1}},
	"at once of key":          {rule: outbox.Rule{AtOncePerKey: 1}},
	"per second":              {rule: outbox.Rule{PerSecond: 2}},
	"fair key":                {rule: outbox.Rule{Fair: true}},
	"unique key":              {unique: true},
	"debounce":                {unique: true, wait: 300 * time.Millisecond},
	"unique key, at once":     {unique: true, rule: outbox.Rule{AtOnce: 1}},
	"debounce, fair key":      {unique: true, wait: 300 * time.Millisecond, rule: outbox.Rule{Fair: true}},
	"ordered key, per second": {rule: outbox.Rule{Ordered: true, PerSecond: 2}},
	"schedule":                {repeats: true, still: hasNoNewRun},
	"batch":                   {batch: true, still: hasNoLast},
	"next step":               {still: hasOtherSteps},
	"second service":          {services: true, still: isUnheard},
	"answer":                  {still: takesAnAnswer},
	"claim":                   {still: canBeClaimed},
	"large payload":           {large: true, still: keepsItsPayload},
	"worker until empty":      {rule: outbox.Rule{Ordered: true}, still: keepsAWorker},
	"comparison":              {still: isSentAgain},
	"way back after a loss":   {still: isPublishedAgain},
}

func hasNoNewRun(l *lab, c *cell) string {
	if ask[int](l, `SELECT count(*) FROM jetbox.outbox WHERE subject = $1 AND created_at > $2 AND message_id <> $3`, c.subject, l.restarted, c.first) == 0 {
		return "has no new run"
	}
	return ""
}

func hasNoLast(l *lab, c *cell) string {
	return ask[string](l, `SELECT CASE WHEN b.ended_at IS NULL THEN 'has no last message'
		WHEN b.done + b.dead + b.cancelled + b.expired <> b.total THEN 'its last message counts ' || to_json(b) ELSE '' END
		FROM jetbox.batch b WHERE b.message_id = $1`, c.last)
}

func hasOtherSteps(l *lab, c *cell) string {
	got := ask[string](l, `SELECT coalesce(string_agg(step, ' ' ORDER BY step), '') FROM (
		SELECT DISTINCT message_id, split_part(subject, '.', 3) AS step FROM jetbox.outbox WHERE came_from = $1) s`, c.first)
	if got != ways[c.way].step {
		return fmt.Sprintf("leads to %q, want %q", got, ways[c.way].step)
	}
	return ""
}

// isUnheard checks that the second service received the message, unless an operator or the relay finished it for both services.
func isUnheard(l *lab, c *cell) string {
	heard := ask[bool](l, `SELECT EXISTS (SELECT FROM jetbox.inbox WHERE message_id = $1 AND consumer = 'second' AND subject <> '')`, c.first)
	if !heard && c.way != "merged" && c.way != "outdated" {
		return "is unheard by the second service"
	}
	const cancelledSQL = `SELECT EXISTS (SELECT FROM jetbox.ends(ARRAY[$1::uuid], '{first}') WHERE ended_as = 'cancelled')`
	if ways[c.way].status == message.Cancelled && !ask[bool](l, cancelledSQL, c.first) {
		return "is not cancelled for the first service"
	}
	return ""
}

// takesAnAnswer checks that a finished message rejects an answer, so that the sender knows that the answer has no effect.
func takesAnAnswer(l *lab, c *cell) string {
	if _, err := l.db.Exec(l.t.Context(), answerSQL, c.first); err == nil {
		return "takes an answer"
	}
	return ""
}

// canBeClaimed checks that a message cannot be claimed again after a consumer has finished it. A message that the relay has
// finished may still be processed if it is delivered.
func canBeClaimed(l *lab, c *cell) string {
	if slices.Contains([]string{"merged", "expired", "untaken", "outdated"}, c.way) {
		return ""
	}
	if ask[bool](l, `SELECT jetbox.claim('other', $1::uuid::text, $2)`, c.first, c.subject) {
		return "can be claimed"
	}
	return ""
}

func keepsItsPayload(l *lab, c *cell) string {
	l.exec(`SELECT jetbox.sweep_payloads()`)
	kept := ask[bool](l, `SELECT EXISTS (SELECT FROM jetbox.large_payload WHERE message_id = $1)`, c.first)
	// The payload must be kept only for a dead letter, which may be redriven.
	if dead := ways[c.way].status == message.Dead; kept != dead {
		return fmt.Sprintf("keeps its payload: %t", kept)
	}
	return ""
}

// keepsAWorker checks that worker --until-empty can exit even though a message is waiting for an operator.
func keepsAWorker(l *lab, c *cell) string {
	if ask[int](l, `SELECT for_turn FROM jetbox.left_to_do($1)`, "^"+regexp.QuoteMeta(c.subject)+"$") > 0 {
		return "keeps a worker from ending"
	}
	return ""
}

// isPublishedAgain checks that the relay would not republish the message if the stream were lost.
func isPublishedAgain(l *lab, c *cell) string {
	if !ask[bool](l, `SELECT EXISTS (SELECT jetbox.ended_for_all(ARRAY[$1::uuid], ARRAY[$2]))`, c.first, c.subject) {
		return "would be published again"
	}
	return ""
}

// isSentAgain checks that the relay has not mistaken the finished message for a lost one.
func isSentAgain(l *lab, c *cell) string {
	if ask[bool](l, `SELECT EXISTS (SELECT FROM jetbox.outbox o JOIN jetbox.ends(ARRAY[$1::uuid]) e ON e.id = o.message_id WHERE o.created_at > e.ended_at)`, c.first) {
		return "is sent again"
	}
	return ""
}
