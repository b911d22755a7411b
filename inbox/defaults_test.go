package inbox_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// withoutLimits is like config, but leaves the number of attempts at its default.
func (e *env) withoutLimits() inbox.WorkerConfig {
	cfg := e.config()
	cfg.MaxAttempts = 0
	return cfg
}

// failedBefore records an attempt that failed some hours ago, and whose retry was due a second later. Attempt 0 is a series of deferrals that
// began then, and lasted until now.
func (e *env) failedBefore(id uuid.UUID, attempt, hours int) {
	e.t.Helper()
	e.exec(`INSERT INTO jetbox.failed_attempt (message_id, consumer, attempt, error, kind, failed_at, retry_at, deferred_since)
		SELECT $1::uuid, 'w', $2::int, 'earlier', 'failed', at, at + '1 second', NULL FROM (SELECT now() - $3::int * interval '1 hour') t (at) WHERE $2 > 0
		UNION ALL SELECT $1, 'w', 0, 'busy', 'deferred', now(), now(), now() - $3 * interval '1 hour' WHERE $2 = 0`, id, attempt, hours)
}

func TestWorker_RetriesForAlmostADayOfFailedAttemptsByDefault(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	fresh, young, old := e.publish("a", "0"), e.publish("a", "0"), e.publish("a", "0")
	deferredFirst, deferredLater, busy := e.publish("a", "0"), e.publish("a", "0"), e.publish("busy", "0")
	e.failedBefore(young, 1, 22)
	e.failedBefore(old, 1, 23)
	e.failedBefore(deferredFirst, 0, 100)
	e.failedBefore(deferredLater, 1, 100)
	e.failedBefore(deferredLater, 0, 99)
	e.failedBefore(busy, 1, 100)
	var refusals atomic.Int32
	e.start(e.withoutLimits(), inbox.On(jetbox.Subject[int](e.subject("a")), func(_ context.Context, m inbox.Message[int]) (any, error) {
		if m.Attempt < 8 {
			return nil, errors.New("no route")
		}
		return m.Attempt, nil
	}), inbox.On(jetbox.Subject[int](e.subject("busy")), func(context.Context, inbox.Message[int]) (any, error) {
		if refusals.Add(1) < 3 {
			return nil, inbox.Busy(time.Millisecond, nil)
		}
		return 1, nil
	}))
	testenv.Eventually(t, "all jobs to end", func() bool {
		return query[int](e, `SELECT (SELECT count(*) FROM jetbox.inbox) + (SELECT count(*) FROM jetbox.dead_letter)`) == 6
	})
	e.wantCount(5, "finished jobs", `SELECT count(*) FROM jetbox.inbox WHERE message_id = ANY ($1)`, []uuid.UUID{fresh, young, deferredFirst, deferredLater, busy})
	contains(t, "reason", e.letter(old).Reason, "attempt 2 failed, and the message has been failing for")
}

func TestWorker_GivesACallTenMinutesUnlessItHoldsATransaction(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	halfMinutesLeft := func(ctx context.Context, _ inbox.Message[int]) (time.Duration, error) {
		deadline, _ := ctx.Deadline()
		return time.Until(deadline)/(30*time.Second) + 1, nil
	}
	subject := func(name string) jetbox.Subject[int] {
		e.publish(name, "0")
		return jetbox.Subject[int](e.subject(name))
	}
	e.start(e.config(), inbox.On(subject("a"), halfMinutesLeft), inbox.On(subject("b"), halfMinutesLeft).AnswersInTransaction(),
		inbox.OnTx(subject("c"), func(ctx context.Context, _ pgx.Tx, m inbox.Message[int]) (time.Duration, error) {
			return halfMinutesLeft(ctx, m)
		}))
	e.eventuallySettled()
	if got := query[string](e, `SELECT string_agg(result::text, ' ' ORDER BY subject) FROM jetbox.inbox`); got != "20 1 1" {
		t.Errorf("the timeouts are %s half minutes, want 20 1 1", got)
	}
}

func TestWorker_PassesExpiryAndPrioritySeparatelyFromTheHeaders(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	e.exec(`CREATE FUNCTION options(m jetbox.message) RETURNS text LANGUAGE sql AS $$
		SELECT concat_ws(' ', extract(year FROM jetbox.job_expires_at(m)), jetbox.job_priority(m), (SELECT string_agg(k, ' ') FROM json_object_keys(m.headers) k)) $$`)
	for _, name := range []string{"go", "sql"} {
		e.publish(name, "0", func(m *wire.Envelope) {
			m.Headers = nats.Header{"job-expires-at": {"2999-06-01T00:00:00Z"}, "Job-Priority": {"7"}, "Tenant": {"acme"}}
		})
	}
	e.publish("sql", "0")
	e.start(e.config(), inbox.SQLFunction(e.subject("sql"), "public.options"),
		inbox.On(jetbox.Subject[int](e.subject("go")), func(_ context.Context, m inbox.Message[int]) (string, error) {
			return fmt.Sprint(m.ExpiresAt.Year(), m.Priority, m.Headers), nil
		}))
	e.eventuallySettled()
	const want = `"2999 7 map[Tenant:[acme]]" "2999 7 Tenant" "0"`
	if got := query[string](e, `SELECT string_agg(result::text, ' ' ORDER BY message_id) FROM jetbox.inbox`); got != want {
		t.Errorf("the handlers got %s, want %s", got, want)
	}
}

func TestNewWorker_RefusesAHandlerThatAnEarlierOneHides(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	if _, err := inbox.NewWorker(e.db, e.dial, e.config(), e.effect("pay"), e.effect(">")); err != nil {
		t.Errorf("with the specific handler first: %v", err)
	}
	_, err := inbox.NewWorker(e.db, e.dial, e.config(), e.effect(">"), e.effect("pay"))
	contains(t, "error", fmt.Sprint(err), "the handler for "+e.subject("pay")+" would never run", e.subject(">"))
}
