package inbox_test

import (
	"fmt"
	"testing"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// Each consumer has a ledger of its own, whatever the stream keeps and where: a
// message has one effect for each of them, however often it is delivered.
func TestWorker_HasOneEffectPerConsumerInEveryMode(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	consumers := map[jetstream.RetentionPolicy][]string{
		jetstream.WorkQueuePolicy: {"w"},
		jetstream.LimitsPolicy:    {"w", "audit"},
		jetstream.InterestPolicy:  {"w", "audit"},
	}
	for retention, names := range consumers {
		for _, storage := range []jetstream.StorageType{jetstream.FileStorage, jetstream.MemoryStorage} {
			t.Run(fmt.Sprintf("%v, %v", retention, storage), func(t *testing.T) {
				t.Parallel()
				e := newEnvOn(t, jetstream.StreamConfig{Retention: retention, Storage: storage})
				for _, name := range names {
					e.startConsumer(name)
				}
				ids := e.publishTwice(50)
				testenv.Eventually(t, "every consumer to be done", func() bool { return e.allAcked(names, 100) })
				for _, name := range names {
					e.wantCount(len(ids), "effects of "+name, `SELECT count(*) FROM effect WHERE consumer = $1`, name)
					e.wantCount(len(ids), "messages with an effect of "+name, `SELECT count(DISTINCT message_id) FROM effect WHERE consumer = $1`, name)
					e.wantCount(len(ids), "ledger of "+name, `SELECT count(*) FROM jetbox.inbox WHERE consumer = $1`, name)
				}
				if left := e.stored(); (left == 0) == (retention == jetstream.LimitsPolicy) {
					t.Errorf("%d messages are left in the stream", left)
				}
			})
		}
	}
}

// startConsumer starts a worker whose effects name it, and waits until it is there.
func (e *env) startConsumer(name string) {
	e.t.Helper()
	cfg := e.config()
	cfg.Consumer = name
	w, _ := e.startOn(e.db, e.dial, cfg, e.effectOf(name))
	testenv.Eventually(e.t, "a ready worker", func() bool { return w.Ready(e.t.Context()) == nil })
}

func (e *env) effectOf(consumer string) inbox.Handler {
	e.exec(fmt.Sprintf(`CREATE FUNCTION public.handle_%[1]s(m jetbox.message) RETURNS void LANGUAGE sql AS
		$$ INSERT INTO effect (message_id, consumer) VALUES (m.message_id, '%[1]s') $$`, consumer))
	return inbox.SQLFunction(e.subject("n"), "public.handle_"+consumer)
}

// publishTwice stores n messages, and each once more past the duplicate window.
func (e *env) publishTwice(n int) (ids []uuid.UUID) {
	for range n {
		ids = append(ids, e.publish("n", "{}"))
	}
	for _, id := range ids {
		e.publish("n", "{}", replayed(id, 1))
	}
	return ids
}

// allAcked says whether each consumer has acknowledged n deliveries.
func (e *env) allAcked(consumers []string, n uint64) bool {
	e.t.Helper()
	for _, name := range consumers {
		c, err := e.js.Consumer(e.t.Context(), e.stream, name)
		if err != nil {
			e.t.Fatal(err)
		}
		if c.CachedInfo().AckFloor.Stream < n {
			return false
		}
	}
	return true
}

// Tools that write their names in quotes make such functions.
func TestSQLFunction_FailsPermanentlyWithJB003(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	e.exec(`CREATE FUNCTION public.handle(m jetbox.message) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
		INSERT INTO effect (message_id) VALUES (m.message_id);
		IF m.payload::text = '2' THEN RAISE 'unknown account' USING ERRCODE = 'JB003'; END IF;
	END $$`)
	e.publish("n", `1`)
	failed := e.publish("n", `2`)
	e.publish("n", `3`)
	e.start(e.config(), inbox.SQLFunction(e.subject("n"), "public.handle"))
	e.eventuallySettled()
	e.wantEffects(2)
	contains(t, "reason", e.letter(failed).Reason, "unknown account")
	e.wantCount(1, "attempts", `SELECT attempts FROM jetbox.dead_letter`)
}

func TestSQLFunction_MayHaveCapitalsInItsName(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	e.exec(`CREATE SCHEMA "Shop"; CREATE FUNCTION "Shop"."BookOrder"(m jetbox.message) RETURNS void LANGUAGE sql AS $$ INSERT INTO public.effect (message_id) VALUES (m.message_id) $$`)
	e.publish("n", `1`)
	e.start(e.config(), inbox.SQLFunction(e.subject("n"), "Shop.BookOrder"))
	e.eventuallySettled()
	e.wantEffects(1)
}

func TestSQLFunction_MayHaveAQuotedNameAndIsStillIsolated(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	e.exec(`CREATE SCHEMA "my-app"; CREATE FUNCTION "my-app"."Book order"(m jetbox.message) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
		ASSERT coalesce(current_setting('app.tenant', true), '') = '';
		SET app.tenant = 'a';
		INSERT INTO public.effect (message_id) VALUES (m.message_id);
	END $$`)
	for range 5 {
		e.publish("n", `1`)
	}
	cfg := e.config()
	cfg.MaxAttempts = 1
	e.start(cfg, inbox.SQLFunction(e.subject("n"), `"my-app"."Book order"`))
	e.eventuallySettled()
	e.wantEffects(5)
}
