package inbox_test

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"testing"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/job/wire"
)

// Some messages of a transaction fail, and the handlers of other messages try to commit or roll back the transaction.
// For each successful message, the handler's writes and the messages that it enqueued must be committed exactly once.
func TestOnSQLTx_CommitsEffectsWithTheMessage(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	next := jetbox.Subject[int]("next")
	cfg := e.config()
	cfg.MaxAttempts = 2
	const n = 40
	for range n {
		for _, payload := range []string{`"plain"`, `"undoes a savepoint"`, `"ends the transaction"`, `"fails"`} {
			e.publish("n", payload)
		}
	}
	e.start(cfg, inbox.OnSQLTx(jetbox.Subject[string](e.subject("n")), func(ctx context.Context, tx *sql.Tx, m inbox.Message[string]) (string, error) {
		insert := func() error {
			_, err := tx.ExecContext(ctx, effectSQL, m.ID, m.Payload)
			return err
		}
		if m.Payload == "undoes a savepoint" {
			_, begin := tx.ExecContext(ctx, `SAVEPOINT mine`)
			err := insert()
			_, undo := tx.ExecContext(ctx, `ROLLBACK TO SAVEPOINT mine`)
			if err := errors.Join(begin, err, undo); err != nil {
				return "", err
			}
		}
		if err := insert(); err != nil {
			return "", err
		}
		if _, err := jetbox.Enqueue(ctx, jetbox.SQL(tx), next.Message(1)); err != nil {
			return "", err
		}
		switch m.Payload {
		case "ends the transaction":
			if err := tx.Commit(); err == nil {
				t.Error("a handler has committed the worker's transaction")
			}
		case "fails":
			return "", errTest
		}
		return m.Payload, nil
	}))
	e.eventuallySettled()
	e.wantEffects(3 * n)
	e.wantCount(n, "dead letters", `SELECT count(*) FROM jetbox.dead_letter`)
	e.wantCount(3*n, "messages that name the one they came from", `SELECT count(DISTINCT came_from) FROM jetbox.outbox o JOIN jetbox.inbox i ON i.message_id = o.came_from`)
	e.wantCount(3*n, "messages that were enqueued", `SELECT count(*) FROM jetbox.outbox WHERE subject = 'next'`)
}

// A handler receives the same payload that the sender passed to Subject.Message.
func TestOn_GivesHandlersThePayloadThatWasSent(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	one, many, outside := jetbox.Subject[order](e.subject("one")), jetbox.Subject[[]byte](e.subject("many")), jetbox.Subject[int](e.subject("outside"))
	got := make(chan any, 3)
	e.start(e.config(),
		inbox.OnTx(one, func(_ context.Context, _ pgx.Tx, m inbox.Message[order]) (none, error) {
			got <- m.Payload
			return none{}, nil
		}),
		inbox.OnBatch(many, func(_ context.Context, _ pgx.Tx, msgs []inbox.Message[[]byte]) ([]none, error) {
			got <- string(msgs[0].Payload)
			return make([]none, len(msgs)), nil
		}),
		inbox.On(outside, func(_ context.Context, m inbox.Message[int]) (none, error) {
			got <- m.Payload
			return none{}, nil
		}))
	for want, m := range map[any]jetbox.Message{order{"a", 7}: one.Message(order{"a", 7}), "\x00\x01": many.Message([]byte{0, 1}), 5: outside.Message(5)} {
		body := m.Bytes
		if body == nil {
			body, _ = json.Marshal(m.Payload) // encode the payload as Enqueue does
		}
		e.publishRaw(&nats.Msg{Subject: m.Subject, Data: body, Header: wire.Encode(wire.Envelope{ID: uuid.New(), ContentType: m.ContentType})})
		if p := <-got; p != want {
			t.Errorf("%s: the handler got %v, want %v", m.Subject, p, want)
		}
	}
}
