package store

import (
	"encoding/json"
	"slices"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

const stepsSQL = `SELECT jetbox.take_steps($1, $2, $3, $4, $5, $6, $7)`

// TakeSteps enqueues the next step of each message that is done or has become a dead letter, if its handler defines such
// a step. attempts is the result of AddDeadLetters.
func (s Store) TakeSteps(b *pgx.Batch, done, dead []*delivery.Delivery, attempts map[*delivery.Delivery]int) {
	done = delivery.Those(done, func(d *delivery.Delivery) bool { return d.NextStep() != "" })
	dead = delivery.Those(dead, func(d *delivery.Delivery) bool { return d.Handler != nil && d.Handler.OnDead != "" })
	ds := slices.Concat(done, dead)
	if len(ds) == 0 {
		return
	}
	n := len(ds)
	from, onDead, subjects := make([]pgtype.UUID, n), make([]bool, n), make([]string, n)
	keys, headers, payloads := make([]*string, n), make([]*string, n), make([]string, n)
	for i, d := range ds {
		from[i], onDead[i], subjects[i], payloads[i] = d.ID(), i >= len(done), d.NextStep(), "null"
		if onDead[i] {
			subjects[i], payloads[i] = d.Handler.OnDead, deathNotice(d, attempts[d])
		} else if d.Result != nil {
			payloads[i] = *d.Result
		}
		// Copy the key to the next step only if it is valid. A publisher other than jetbox may have set a key that the
		// outbox would reject.
		if key := d.Env.Key; key != "" && wire.CheckKeys(key, "") == nil && delivery.CheckText("key", key) == nil {
			keys[i] = &key
		}
		headers[i] = d.StepHeaders()
	}
	b.Queue(stepsSQL, s.Consumer, from, onDead, subjects, keys, headers, payloads)
}

// deathNotice returns the payload of the message that Handler.OnDead sends about d.
func deathNotice(d *delivery.Delivery, attempts int) string {
	about := struct {
		ID       uuid.UUID       `json:"id"`
		Subject  string          `json:"subject"`
		Reason   string          `json:"reason"`
		Attempts int             `json:"attempts"`
		Payload  json.RawMessage `json:"payload"`
	}{d.Env.ID, deadletter.Text(d.Subject()), deadletter.Text(verdict.Line(d.Outcome.Reason.Error(), delivery.MaxReason)), attempts, nil}
	payload, raw := deadletter.SplitPayload(d.Carried().ContentType, d.Carried().Body)
	if payload != nil {
		about.Payload = json.RawMessage(*payload)
	} else {
		about.Payload, _ = json.Marshal(map[string][]byte{"base64": raw}) // encoding bytes cannot fail
	}
	if d.IsLarge() || len(about.Payload) > delivery.MaxResult-8*delivery.MaxReason {
		// Together with the other fields, a payload of this size would exceed the outbox's payload limit.
		about.Payload = nil
	}
	text, _ := json.Marshal(about) // SplitPayload has already checked that the payload is valid JSON
	if deadletter.CheckDepth("", text) != nil {
		about.Payload = nil
		text, _ = json.Marshal(about)
	}
	return string(text)
}
