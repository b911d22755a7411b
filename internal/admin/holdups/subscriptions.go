package holdups

import (
	"strings"

	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

func (f Facts) subscriptions() (list []Holdup) {
	for _, s := range f.Subscriptions {
		what := "The subscription to stream " + s.Stream + " has stopped."
		switch s.State() {
		case "gap":
			gap := streams.Gap{Stream: s.Stream, From: *s.GapFrom, Until: *s.GapUntil}
			list = append(list, Holdup{
				Level: Stopped, Check: SubscriptionGap, Stream: s.Stream, What: what,
				Why:  "The events published " + gap.Period() + " are missing from the stream.",
				Next: "If the publisher's outbox still has them, run `" + gap.ReplayCommand() + "` in its database. To continue without them, run", Command: gap.AcceptCommand(),
			})
		case "stopped", "stalled":
			list = append(list, Holdup{
				Level: Stopped, Check: SubscriptionStopped, Stream: s.Stream, What: what,
				Why: "The relay reports: " + strings.ReplaceAll(s.Problem, "\n", "; ") + ".", Next: "Fix the cause. The subscription then resumes automatically",
			})
		}
	}
	return list
}

// Unconsumed is a rule whose messages can never finish, because no consumer with an inbox in this database receives them.
type Unconsumed struct {
	Pattern, Subject string
}

// unconsumedSQL finds rules whose published messages have no consumer, by sampling one message per rule. It skips work
// queues, because the checks for missing workers cover them. The relay releases such messages once it sees a subscriber.
const unconsumedSQL = `
SELECT s.pattern, w.subject FROM jetbox.subject s CROSS JOIN LATERAL (
	SELECT w.subject FROM jetbox.live_waiting w WHERE w.pattern = s.pattern AND w.turn_at < now() - $1::interval LIMIT 1) w
WHERE EXISTS (SELECT FROM jetbox.relay_stream r WHERE NOT r.queue AND w.subject ~ r.takes) AND NOT EXISTS (SELECT FROM jetbox.readers(w.subject))
LIMIT 5`

func (f Facts) unconsumed() (list []Holdup) {
	for _, u := range f.Unconsumed {
		list = append(list, Holdup{
			Level: Stopped, Check: RuleWithoutConsumer, Subject: u.Subject, What: "The rule for " + u.Pattern + " is blocking jobs.",
			Why:  "The rule releases a job only after earlier ones have been processed in this database, but no worker of this database consumes " + u.Subject + ".",
			Next: "Start a worker or a subscriber for that subject, or move the rule to the jetbox.yaml of the services that subscribe to it",
		})
	}
	return list
}
