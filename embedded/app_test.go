package embedded_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox"
	"github.com/jetboxhq/jetbox/embedded"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox"
)

func succeed(subject string) inbox.Handler {
	return inbox.On(jetbox.Subject[any](subject), func(context.Context, inbox.Message[any]) (any, error) { return nil, nil })
}

// start runs an App and waits until it is ready.
func start(t *testing.T, db *pgxpool.Pool, cfg embedded.Config, handlers ...inbox.Handler) (stop func()) {
	t.Helper()
	cfg.Dir, cfg.Logger = t.TempDir(), slog.New(slog.DiscardHandler)
	app, err := embedded.New(db, cfg, handlers...)
	if err != nil {
		t.Fatal(err)
	}
	if app.Ready(t.Context()) == nil {
		t.Error("the App is ready before it runs")
	}
	stop = testenv.Start(t, app.Run)
	testenv.Eventually(t, "the App to be ready", func() bool { return app.Ready(t.Context()) == nil })
	return stop
}

func await(t *testing.T, db *pgxpool.Pool, want, sql string) {
	t.Helper()
	testenv.Eventually(t, sql+" to return "+want, func() bool { return testenv.Value[string](t, db, `SELECT coalesce((`+sql+`)::text, '')`) == want })
}

func TestNew_RejectsInvalidSchedulesAndRules(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	_, err := embedded.New(testenv.Database(t), embedded.Config{Relay: outbox.RelayConfig{
		Repeat: []outbox.Repeat{
			{Name: "a", Cron: "0 25 * * *", Subject: "jobs.a"},
			{Name: "a", Cron: "@daily", Subject: "mail.a"},
			{Name: "b", Cron: "@daily", Subject: "jobs.a", Payload: []byte("{")},
		},
		Subjects: []outbox.Rule{{Pattern: "jobs..a", Ordered: true}, {Pattern: "jobs.b", AtOnce: -1}},
	}}, succeed("jobs.a"))
	for _, want := range []string{"the hour", "declared twice", "no stream accepts subject mail.a", "not valid JSON", "the pattern must", "must not be negative"} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("New = %v, want an error that contains %q", err, want)
		}
	}
}

func TestNew_RejectsHandlersThatNoMessageCanReach(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	for want, cfg := range map[string]embedded.Config{
		"stream JOBS does not accept subject mail.*": {},
		"Worker.Stream is MAIL":                      {Worker: inbox.WorkerConfig{Stream: "MAIL"}},
	} {
		if _, err := embedded.New(db, cfg, succeed("jobs.a"), succeed("mail.*")); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("New = %v, want an error that contains %q", err, want)
		}
	}
}

func TestApp_UsesAnExternalNATS(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	start(t, db, embedded.Config{}, succeed("jobs.b"))()
	testenv.Exec(t, db, `INSERT INTO jetbox.outbox (subject, payload) VALUES ('jobs.a', '1')`)
	start(t, db, embedded.Config{NATSURL: testenv.OwnNATS(t).URL()}, succeed("jobs.a"))
	await(t, db, "1", `SELECT count(*) FROM jetbox.inbox`)
	await(t, db, "false", `SELECT jetbox.nats_is_embedded()`)
}

func TestApp_IsReadyWhileTheLeaderUsesAnotherKindOfNATS(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	d := newDeployment(t)
	external := embedded.Config{NATSURL: testenv.OwnNATS(t).URL()}
	stop := start(t, d.db, embedded.Config{}, record("jobs.a"))
	for _, next := range []embedded.Config{external, {}} {
		stopNext := start(t, d.db, next, record("jobs.a"))
		stop()
		stop = stopNext
		d.await("the new leader", `SELECT jetbox.nats_is_embedded() = $1`, next.NATSURL == "")
	}
	d.send("jobs.a", 1)
	d.awaitHandled("1")
}

// The pool's configuration names a user that does not exist. Its BeforeConnect hook substitutes a real user, which has
// no privileges until the AfterConnect hook has set a role.
func TestApp_ConnectsWithThePoolsHooks(t *testing.T) {
	t.Parallel()
	db, user := testenv.Database(t), "app_"+strings.ToLower(rand.Text())
	cfg := db.Config()
	owner := pgx.Identifier{cfg.ConnConfig.User}.Sanitize()
	testenv.Exec(t, db, fmt.Sprintf(`CREATE ROLE %s LOGIN NOINHERIT PASSWORD 'token' IN ROLE %s`, user, owner))
	t.Cleanup(func() {
		if _, err := db.Exec(context.Background(), `DROP ROLE `+user); err != nil {
			t.Error(err)
		}
	})
	cfg.ConnConfig.User = "nobody"
	cfg.BeforeConnect = func(_ context.Context, c *pgx.ConnConfig) error {
		c.User, c.Password = user, "token"
		return nil
	}
	cfg.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, `SET ROLE `+owner)
		return err
	}
	hooked, err := pgxpool.NewWithConfig(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(hooked.Close)
	start(t, hooked, embedded.Config{}, succeed("jobs.a"))
	testenv.Exec(t, db, `INSERT INTO jetbox.outbox (subject, payload) VALUES ('jobs.a', '1')`)
	await(t, db, "1", `SELECT count(*) FROM jetbox.inbox`)
}

func TestApp_ChangesOnlyTheSchedulesAndRulesOfItsOwnProgram(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := testenv.Database(t)
	program := func(consumer string, names ...string) (stop func()) {
		cfg := embedded.Config{Worker: inbox.WorkerConfig{Consumer: consumer}}
		for _, name := range names {
			cfg.Relay.Repeat = append(cfg.Relay.Repeat, outbox.Repeat{Name: name, Cron: "@yearly", Subject: "jobs." + name, Key: consumer})
			cfg.Relay.Subjects = append(cfg.Relay.Subjects, outbox.Rule{Pattern: "jobs." + name, Ordered: true})
		}
		return start(t, db, cfg, succeed("jobs."+consumer))
	}
	stored := func(want string) {
		t.Helper()
		await(t, db, want, `SELECT string_agg(name, ' ' ORDER BY name) FROM jetbox.repeat`)
		await(t, db, want, `SELECT string_agg(substr(pattern, 6), ' ' ORDER BY pattern) FROM jetbox.subject`)
	}
	stopShop := program("shop", "a", "shared")
	stored("a shared")
	stopBilling := program("billing", "b", "c", "shared")
	stored("a b c shared")

	stopBilling()
	stopBilling = program("billing", "b") // billing restarts as a standby
	stored("a b shared")
	await(t, db, "shop", `SELECT key FROM jetbox.repeat WHERE name = 'shared'`)

	stopShop()
	stopShop = program("shop", "d")
	stored("b d")

	stopBilling()
	stopRenamed := program("renamed", "d", "e") // as in a rolling deployment, the program "shop" keeps running while its successor "renamed" starts
	stored("b d e")
	stopRenamed()
	stopShop()
	program("renamed", "e")
	stored("b e")
}

func TestApp_CallsMiddlewareForEveryHandlerAndEachHookOnce(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	testenv.Exec(t, db, `CREATE FUNCTION tenant(jetbox.message) RETURNS text LANGUAGE sql AS $$ SELECT current_setting('app.tenant') $$`)
	testenv.Exec(t, db, `INSERT INTO jetbox.outbox (subject, payload) SELECT s, p::json
		FROM unnest('{jobs.on,jobs.tx,jobs.batch}'::text[]) s, unnest(ARRAY['"ok"', '"once"', '"panic"', '7', '"skip"']) p UNION ALL SELECT 'jobs.sql', '1'`)
	type key struct{}
	run := func(ctx context.Context, m inbox.Message[string]) (any, error) {
		switch {
		case m.Payload == "panic", m.Payload == "skip":
			panic("boom")
		case m.Payload == "once" && m.Attempt == 1:
			return nil, errors.New("once")
		}
		return ctx.Value(key{}), nil
	}
	var mu sync.Mutex
	var calls []string
	hook := func(name string) func(context.Context, inbox.Failure) {
		return func(ctx context.Context, f inbox.Failure) {
			var committed bool
			if err := db.QueryRow(ctx, `SELECT EXISTS (SELECT FROM jetbox.dead_letter WHERE message_id = $1)`, f.Message.ID).Scan(&committed); err != nil || f.Dead && !committed {
				t.Errorf("%s was called before the dead letter was committed (%v)", name, err)
			}
			mu.Lock()
			defer mu.Unlock()
			calls = append(calls, fmt.Sprintf("%s %s %s %v", f.Message.Subject, f.Message.Payload, name, f.Dead))
			panic("a hook's panic must not stop the worker")
		}
	}
	middleware := func(ctx context.Context, c inbox.Call, next func(context.Context) error) error {
		if c.Messages[0].Subject == "jobs.sql" {
			if _, err := c.Tx.Exec(ctx, `SET LOCAL app.tenant = 'acme'`); err != nil {
				return err
			}
		}
		if len(c.Messages) == 1 && string(c.Messages[0].Payload) == `"skip"` {
			return nil
		}
		if err := next(context.WithValue(ctx, key{}, "acme")); err != nil && strings.Contains(err.Error(), "boom") {
			return inbox.Permanent(err)
		}
		return nil // returning nil from middleware must not suppress the handler's other errors
	}
	cfg := inbox.WorkerConfig{MaxAttempts: 5, RetryDelay: time.Millisecond, Middleware: []inbox.Middleware{middleware}, OnFailure: hook("failure"), OnDeadLetter: hook("dead")}
	stop := start(t, db, embedded.Config{Worker: cfg},
		inbox.On("jobs.on", run), inbox.SQLFunction("jobs.sql", "tenant"),
		inbox.OnTx("jobs.tx", func(ctx context.Context, _ pgx.Tx, m inbox.Message[string]) (any, error) { return run(ctx, m) }),
		inbox.OnBatch("jobs.batch", func(ctx context.Context, _ pgx.Tx, ms []inbox.Message[string]) (results []any, err error) {
			for _, m := range ms {
				result, failure := run(ctx, m)
				results, err = append(results, result), errors.Join(err, failure)
			}
			return results, err
		}))
	await(t, db, "7 3 6", `SELECT concat_ws(' ', count(*) FILTER (WHERE result::text = '"acme"'), count(*) FILTER (WHERE result IS NULL),
		(SELECT count(*) FROM jetbox.dead_letter)) FROM jetbox.inbox`)
	stop()
	var want []string
	for _, subject := range []string{"jobs.batch", "jobs.on", "jobs.tx"} {
		for _, call := range []string{
			`"once" failure false`, `"panic" dead true`, `"panic" failure true`, `7 dead true`,
			`7 failure false`, `7 failure false`, `7 failure false`, `7 failure false`, `7 failure true`,
		} {
			want = append(want, subject+" "+call)
		}
	}
	if slices.Sort(calls); !slices.Equal(calls, want) {
		t.Errorf("calls of hooks:\n%s\nwant:\n%s", strings.Join(calls, "\n"), strings.Join(want, "\n"))
	}
}

func TestApp_AppliesANewRuleForAsLongAsItsProcessRuns(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	d := newDeployment(t)
	withRules := func(rules ...outbox.Rule) (stop func()) {
		return d.start(embedded.Config{Relay: outbox.RelayConfig{Subjects: rules}}, record("jobs.>"))
	}
	const rulesSQL = `SELECT coalesce(string_agg(concat(pattern, ':', at_once), ' ' ORDER BY pattern COLLATE "C"), '') FROM jetbox.subject`
	stopOld := withRules(outbox.Rule{Pattern: "jobs.old", AtOnce: 1})
	await(t, d.db, "jobs.old:1", rulesSQL)
	abortFirst := withRules(outbox.Rule{Pattern: "jobs.old", AtOnce: 2}, outbox.Rule{Pattern: "jobs.>", AtOnce: 6}, outbox.Rule{Pattern: "jobs.x", AtOnce: 7})
	await(t, d.db, "jobs.>:6 jobs.old:1 jobs.x:7", rulesSQL)
	abortFirst()
	withRules(outbox.Rule{Pattern: "jobs.old", AtOnce: 2}, outbox.Rule{Pattern: "jobs.>", AtOnce: 3})
	await(t, d.db, "jobs.>:3 jobs.old:1", rulesSQL)
	abortThird := withRules(outbox.Rule{Pattern: "jobs.>", AtOnce: 3}, outbox.Rule{Pattern: "jobs.y", AtOnce: 8})
	await(t, d.db, "jobs.>:3 jobs.old:1 jobs.y:8", rulesSQL)
	abortThird()
	await(t, d.db, "jobs.>:3 jobs.old:1", rulesSQL)
	stopOld()
	await(t, d.db, "jobs.>:3 jobs.old:2", rulesSQL)
}

func TestApp_RestoresARuleThatAStoppedProgramHasChanged(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	d := newDeployment(t)
	program := func(name string, limit int) (stop func()) {
		stop = start(t, d.db, embedded.Config{Relay: outbox.RelayConfig{Program: name, Subjects: []outbox.Rule{{Pattern: "jobs.a", AtOnce: limit}}}}, record("jobs.a"))
		await(t, d.db, fmt.Sprint(limit), `SELECT at_once FROM jetbox.subject`)
		return stop
	}
	program("old", 10)
	program("renamed", 1)()
	d.send("jobs.a", 1) // an idle leader looks for stopped programs only once per minute
	await(t, d.db, "10", `SELECT at_once FROM jetbox.subject`)
}

func TestSchedule_IsNotBlockedByARunWhoseSubjectAndHandlerWereRemoved(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	d := newDeployment(t)
	start(t, d.db, embedded.Config{}, record("jobs.a"))
	d.exec(`SELECT jetbox.every('report', '@every 1s', 'jobs.removed', '0')`)
	d.await("a run without a handler", `SELECT count(*) > 0 FROM jetbox.outbox`)
	d.exec(`UPDATE jetbox.repeat SET subject = 'jobs.a'`) // as a deployment can
	d.await("a run on the new subject", `SELECT count(*) > 0 FROM handled`)
}
