package inbox_test

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/job/wire"
)

func TestWorker_AppliesARuleToMessagesThatWerePublishedBeforeIt(t *testing.T) {
	t.Parallel()
	for name, leaseAge := range map[string]string{"the relay is running": "0", "the relay has stopped": "1 hour"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := newEnv(t)
			cfg := e.withQueues()
			e.exec(`UPDATE jetbox.relay_lease SET renewed_at = now() - $1::text::interval`, leaseAge)
			for range 20 {
				e.publish("mail", "{}")
			}
			e.publish("other", "{}")
			e.exec(`INSERT INTO jetbox.subject (pattern, per_second) VALUES ($1, 5)`, e.subject("mail"))
			e.start(cfg, e.effect("mail"), e.effect("other"))
			e.eventuallySettled()
			e.wantEffects(1)
			e.wantNoTrace()
			e.wantCount(20, "messages that are waiting for a turn", `SELECT count(*) FROM jetbox.waiting WHERE pattern = $1 AND due_at <= now()`, e.subject("mail"))
		})
	}
}

func TestWorker_ReturnsATurnThatWasGivenUnderAnEarlierVersionOfTheRule(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	cfg := e.withQueues()
	e.exec(`INSERT INTO jetbox.subject (pattern, at_once) VALUES ($1, 100)`, e.subject("mail"))
	turn := query[string](e, `SELECT installation::text FROM jetbox.relay_lease`)
	for range 20 {
		id := e.publish("mail", "{}", func(env *wire.Envelope) { env.Turn = turn })
		e.exec(`INSERT INTO jetbox.waiting (id, message_id, pattern, line, subject, payload, due_at, turn_at, rule_version)
			SELECT nextval('jetbox.outbox_id_seq'), $1, pattern, '', pattern, '{}', now(), now(), version FROM jetbox.subject`, id)
	}
	e.exec(`UPDATE jetbox.subject SET at_once = 1`)
	e.start(cfg, e.effect("mail"))
	e.eventuallySettled()
	e.wantEffects(0)
	e.wantCount(20, "messages that are waiting for a new turn", `SELECT count(*) FROM jetbox.waiting WHERE turn_at IS NULL AND due_at <= now()`)
}
