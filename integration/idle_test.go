package integration_test

import (
	"path/filepath"
	"testing"
	"time"
)

// The slowest periodic duties run once a minute, so the test counts whole minutes. Postgres adds to its statistics up to
// ten seconds late, and autovacuum counts too, so the first minutes may include some of the start.
func TestUp_ThreeIdleProcessesAskPostgresLessThanOnceASecond(t *testing.T) {
	t.Parallel()
	l := newBareLab(t)
	l.exec(handlerSQL)
	l.write(`worker: {handlers: [{subject: jobs.x, sql: app.handle}]}`)
	for _, name := range []string{"a", "b", "c"} {
		l.start("up", name, "", "--data-dir", filepath.Join(l.dir, name))
	}
	l.exec(`SELECT jetbox.enqueue('jobs.x', '{"n": 1}')`)
	await := func(what string) { // polls seldom, because its transactions count too
		for began := time.Now(); l.count(`SELECT (`+what+`)::int`) == 0; time.Sleep(2 * time.Second) {
			if time.Since(began) > 2*time.Minute {
				t.Fatalf("timed out waiting for %s", what)
			}
		}
	}
	await(`SELECT count(*) = 6 FROM jetbox.daemon WHERE details ->> 'trouble' IS NULL`)
	await(`SELECT count(*) = 1 FROM app.effect`)
	await(`SELECT rests_until > now() AND expires_at < now() FROM jetbox.relay_lease`)
	time.Sleep(12 * time.Second) // until the statistics include the transactions above

	const transactions = `SELECT xact_commit + xact_rollback FROM pg_stat_database WHERE datname = current_database()`
	for range 3 {
		before := l.count(transactions)
		time.Sleep(time.Minute)
		n := l.count(transactions) - before
		t.Logf("%d transactions in a minute", n)
		if n < 60 {
			return
		}
	}
	t.Error("want fewer than 60 transactions in a minute")
}
