package embedded_test

import (
	"testing"

	"github.com/jetboxhq/jetbox/embedded"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox"
)

func TestDeployment_StartsANewHandlerOnlyOnceItsRuleIsStored(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	d := newDeployment(t)
	start(t, d.db, embedded.Config{}, record("jobs.old"))
	d.exec(`INSERT INTO jetbox.outbox (subject, payload) SELECT 'jobs.new', '1' FROM generate_series(1, 20)`)
	d.awaitPublished()
	d.exec(`CREATE FUNCTION delay() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(1); RETURN NEW; END';
		CREATE TRIGGER delay BEFORE INSERT ON jetbox.subject FOR EACH ROW EXECUTE FUNCTION delay()`)
	limited := embedded.Config{Relay: outbox.RelayConfig{Subjects: []outbox.Rule{{Pattern: "jobs.new", AtOnce: 1}}}}
	start(t, d.db, limited, record("jobs.old"), inbox.Handle("jobs.new", expectAtMost(t, 1)))
	await(t, d.db, "20", succeededSQL)
}

func TestRollback_KeepsTheRuleOfJobsThatNoWorkerCanHandle(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	d := newDeployment(t)
	start(t, d.db, embedded.Config{}, record("jobs.old"))
	rules := []outbox.Rule{{Pattern: "jobs.new", Ordered: true, PerSecond: 0.001}, {Pattern: "jobs.unused", AtOnce: 1}}
	abort := start(t, d.db, embedded.Config{Relay: outbox.RelayConfig{Subjects: rules}}, record("jobs.old"), record("jobs.new"))
	d.send("jobs.new", 1)
	d.awaitHandled("1")
	d.send("jobs.new", 2)
	await(t, d.db, "jobs.new", `SELECT min(pattern) FROM jetbox.waiting`)
	abort()
	d.send("jobs.old", 3) // an idle leader looks for stopped processes only once per minute
	await(t, d.db, "jobs.new", `SELECT string_agg(pattern, ' ') FROM jetbox.subject`)
}
