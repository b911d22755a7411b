package outbox_test

import (
	"context"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox"
)

const declaredSQL = `SELECT concat_ws(' ', (SELECT string_agg(pattern || '=' || at_once, ' ' ORDER BY pattern) FROM jetbox.subject),
	(SELECT string_agg(name, ' ' ORDER BY name) FROM jetbox.repeat))`

// declare runs outbox.Declare with the privileges of a worker, and returns when the worker could start.
func declare(t *testing.T, db *pgxpool.Pool, cfg outbox.RelayConfig) (stop func()) {
	t.Helper()
	conn := db.Config().ConnConfig
	conn.RuntimeParams["role"] = "jetbox_worker"
	ctx, cancel := context.WithCancel(t.Context())
	stored, done := make(chan struct{}), make(chan error, 1)
	go func() { done <- outbox.Declare(ctx, conn, cfg, func() { close(stored) }) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(stop)
	testenv.Eventually(t, "the configuration to be stored", func() bool {
		select {
		case <-stored:
			return true
		default:
			return false
		}
	})
	return stop
}

func awaitDeclared(t *testing.T, db *pgxpool.Pool, want string) {
	t.Helper()
	testenv.Eventually(t, "the rules and schedules "+want, func() bool { return testenv.Value[string](t, db, declaredSQL) == want })
}

func versionWith(limit int, pattern, schedule string) outbox.RelayConfig {
	return outbox.RelayConfig{
		Subjects: []outbox.Rule{{Pattern: "jobs.a", AtOnce: limit}, {Pattern: pattern, AtOnce: limit}},
		Repeat:   []outbox.Repeat{{Name: schedule, Cron: "@daily", Subject: "jobs." + schedule}},
	}
}

func TestDeclare_StoresChangesAndRemovalsIfNoRelayDeclaresTheProgram(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := testenv.Database(t)
	stopOld := declare(t, db, versionWith(1, "jobs.old", "old"))
	stopNew := declare(t, db, versionWith(2, "jobs.new", "new"))
	awaitDeclared(t, db, "jobs.a=1 jobs.new=2 jobs.old=1 new old")
	stopNew() // the deployment is aborted
	awaitDeclared(t, db, "jobs.a=1 jobs.old=1 old")
	stopOld()
	declare(t, db, outbox.RelayConfig{Fallback: true})()
	awaitDeclared(t, db, "jobs.a=1 jobs.old=1 old")
	declare(t, db, outbox.RelayConfig{})
	awaitDeclared(t, db, "")
}

func TestDeclare_OnlyAddsToTheProgramOfARelay(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	testenv.Exec(t, db, `INSERT INTO jetbox.subject (pattern, at_once, from_file) VALUES ('jobs.a', 1, true), ('jobs.relay', 1, true);
		INSERT INTO jetbox.program VALUES ('worker', '{}', '{"jobs.a": {}, "jobs.relay": {}}', '', now(), 'relay')`)
	declare(t, db, outbox.RelayConfig{})
	stop := declare(t, db, versionWith(2, "jobs.new", "new"))
	testenv.Exec(t, db, `SELECT jetbox.drop_standby_rules()`)
	awaitDeclared(t, db, "jobs.a=1 jobs.new=2 jobs.relay=1 new")
	stop()
	testenv.Eventually(t, "the added rule to be dropped", func() bool { return !testenv.Value[bool](t, db, `SELECT jetbox.drop_standby_rules()`) })

	testenv.Exec(t, db, `INSERT INTO jetbox.program VALUES ('(no configuration)', '{}', '{}', '', now(), 'bare'); UPDATE jetbox.relay_lease SET owner = 'bare'`)
	declare(t, db, versionWith(2, "jobs.new", "new"))
	awaitDeclared(t, db, "jobs.a=2 jobs.new=2 new")
}

func TestDeclare_RefusesANewRuleForTwoConsumers(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	testenv.Exec(t, db, `INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ('EVENTS', '', false);
		INSERT INTO jetbox.consumer (stream, name) VALUES ('EVENTS', 'mail'), ('EVENTS', 'search');
		INSERT INTO jetbox.worker_handlers (worker, stream, consumer, program, subjects, handled)
		SELECT gen_random_uuid(), stream, name, name, '', '{events.a}' FROM jetbox.consumer`)
	cfg := outbox.RelayConfig{Subjects: []outbox.Rule{{Pattern: "events.>", Ordered: true}}}
	if err := outbox.Declare(t.Context(), db.Config().ConnConfig, cfg, func() { t.Fatal("the worker may start") }); database.Code(err) != "JB030" {
		t.Errorf("Declare returned %v", err)
	}
}
