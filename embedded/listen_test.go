package embedded_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/baggage"
	"go.opentelemetry.io/otel/propagation"

	"github.com/jetboxhq/jetbox"
	"github.com/jetboxhq/jetbox/admin"
	"github.com/jetboxhq/jetbox/embedded"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

const orderPlaced jetbox.Subject[int] = "orders.placed"

func commit[T any](t *testing.T, db *pgxpool.Pool, do func(pgx.Tx) (T, error)) (value T) {
	t.Helper()
	if err := pgx.BeginFunc(t.Context(), db, func(tx pgx.Tx) (err error) { value, err = do(tx); return err }); err != nil {
		t.Fatal(err)
	}
	return value
}

func publishEvent(ctx context.Context, t *testing.T, db *pgxpool.Pool, event jetbox.Message) []uuid.UUID {
	t.Helper()
	return commit(t, db, func(tx pgx.Tx) ([]uuid.UUID, error) { return jetbox.Publish(ctx, tx, event) })
}

func wantOutcome(t *testing.T, db *pgxpool.Pool, id uuid.UUID, want string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if job, err := jetbox.Wait(ctx, db, id); err != nil || job.State+" "+string(job.Result) != want {
		t.Fatalf("the job is %s %s, %v, want %s", job.State, job.Result, err, want)
	}
}

func TestListen_LastsFromTheFirstStartUntilADeploymentRemovesIt(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	mail := succeed("jobs.mail").Listen("orders.>", "*.placed")
	search := inbox.On(orderPlaced, func(_ context.Context, m inbox.Message[int]) ([]any, error) {
		subject, id := m.Event()
		return []any{subject, id, m.Key, m.Payload}, nil
	}).ListenAs("jobs.search")
	start(t, db, embedded.Config{}, mail, search)()

	event := orderPlaced.Message(7)
	event.ID, event.Key = jetbox.NewID(time.Now().AddDate(-1, 0, 0)), "k"
	jobs := publishEvent(t.Context(), t, db, event)
	if len(jobs) != 2 {
		t.Fatalf("the event has %d jobs while the program is stopped, want 2", len(jobs))
	}
	stopOld := start(t, db, embedded.Config{}, mail, search)
	wantOutcome(t, db, jobs[0], "done null")
	wantOutcome(t, db, jobs[1], `done ["orders.placed","`+event.ID.String()+`","k",7]`)

	start(t, db, embedded.Config{}, mail, succeed("jobs.search"))
	const listeners = `SELECT string_agg(DISTINCT subject, ' ') FROM jetbox.listener`
	if got := testenv.Value[string](t, db, listeners); got != "jobs.mail jobs.search" {
		t.Errorf("the listeners during the deployment are %q, want both", got)
	}
	stopOld()
	await(t, db, "jobs.mail", listeners)
}

func TestListen_RefusesWildcardsInTheHandlersSubjectAndInvalidPatterns(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	for want, h := range map[string]inbox.Handler{"single subject": succeed("jobs.>").Listen("a"), "cannot listen": succeed("jobs.a").Listen("a.>.b")} {
		if _, err := embedded.New(db, embedded.Config{}, h); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("New = %v, want %q", err, want)
		}
	}
}

// The test is not parallel, because the propagator is global.
func TestBaggage_ReachesTheHandlerUnlessItWouldMakeTheJobInvalid(t *testing.T) {
	otel.SetTextMapPropagator(propagation.Baggage{})
	defer otel.SetTextMapPropagator(propagation.NewCompositeTextMapPropagator())
	db := testenv.Database(t)
	start(t, db, embedded.Config{}, inbox.On(orderPlaced, func(ctx context.Context, _ inbox.Message[int]) (string, error) {
		return baggage.FromContext(ctx).Member("tenant").Value(), nil
	}).ListenAs("jobs.report"))
	for tenant, want := range map[string]string{"acme": `done "acme"`, strings.Repeat("&", 3000): `done ""`} {
		b, err := baggage.Parse("tenant=" + tenant)
		if err != nil {
			t.Fatal(err)
		}
		wantOutcome(t, db, publishEvent(baggage.ContextWithBaggage(t.Context(), b), t, db, orderPlaced.Message(1))[0], want)
	}
}

func TestApplication_AnswersRedrivesAndDiscardsJobs(t *testing.T) {
	t.Parallel()
	db, ctx := testenv.Database(t), t.Context()
	start(t, db, embedded.Config{}, succeed("jobs.pay").Limit(inbox.Limits{AnswerWithin: time.Hour}))
	pay := jetbox.Message{Subject: "jobs.pay", Payload: 1}
	ids := commit(t, db, func(tx pgx.Tx) ([]uuid.UUID, error) { return jetbox.Enqueue(ctx, tx, pay, pay) })
	await(t, db, "2", `SELECT count(*) FROM jetbox.awaited`)
	short, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
	defer cancel()
	if _, err := jetbox.Wait(short, db, ids[0]); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Wait for an unanswered job = %v, want the context's error", err)
	}
	for _, id := range ids {
		commit(t, db, func(tx pgx.Tx) (bool, error) { return jetbox.AnswerFailed(ctx, tx, id, "no funds", true) })
		wantOutcome(t, db, id, "dead null")
	}
	operator := admin.Operator{DB: db}
	for _, step := range []struct {
		do  func(context.Context, ...uuid.UUID) (int, error)
		ids []uuid.UUID
	}{{operator.Redrive, nil}, {operator.Discard, nil}, {operator.Redrive, ids[:1]}, {operator.Discard, ids[1:]}} {
		if n, err := step.do(ctx, step.ids...); n != len(step.ids) || err != nil {
			t.Fatalf("%d of %d jobs were changed: %v", n, len(step.ids), err)
		}
	}
	wantOutcome(t, db, ids[1], "cancelled null")
	await(t, db, "1", `SELECT count(*) FROM jetbox.awaited`)
	if _, err := jetbox.Answer(ctx, nil, ids[0], []byte(`"paid"`)); err == nil || !strings.Contains(err.Error(), "json.RawMessage") {
		t.Errorf("an answer with bytes returned %v, want a refusal that names the fix", err)
	}
	if !commit(t, db, func(tx pgx.Tx) (bool, error) { return jetbox.Answer(ctx, tx, ids[0], "paid") }) {
		t.Fatal("the answer was not accepted")
	}
	wantOutcome(t, db, ids[0], `done "paid"`)
}

func TestJob_IsRetryingWhileItFailsForAnyConsumer(t *testing.T) {
	t.Parallel()
	db, ctx := testenv.Database(t), t.Context()
	testenv.Exec(t, db, `INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ('EVENTS', '^events[.]', false)`)
	id := testenv.Value[string](t, db, `SELECT jetbox.enqueue('events.order', '1')::text`)
	testenv.Exec(t, db, `SELECT jetbox.claim('mail', $1, 'events.order')`, id)
	testenv.Exec(t, db, `INSERT INTO jetbox.failed_attempt (message_id, consumer, attempt, error, retry_at) VALUES ($1, 'search', 1, 'full', now() + '1h')`, id)
	operator := admin.Operator{DB: db}
	if jobs, _, err := operator.List(ctx, admin.Filter{Status: "retrying", Error: "full"}, "", 10); len(jobs) != 1 {
		t.Errorf("the list has %v, %v, want the job", jobs, err)
	}
	if n, err := operator.Retry(ctx, admin.Filter{Subject: "events.>"}); n != 1 {
		t.Errorf("Retry = %d, %v, want 1", n, err)
	}
	testenv.Exec(t, db, `SELECT jetbox.claim('search', $1, 'events.order')`, id)
	wantOutcome(t, db, uuid.MustParse(id), "done null")
}
