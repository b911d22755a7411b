package main

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestUp_UsesFewConnectionsForManyQueuesAndLocksNoOtherTable(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	const queues = 20
	db := testenv.Database(t)
	text, handlers := "worker:\n  queues:\n", "  handlers:\n"
	for i := range queues {
		text += fmt.Sprintf("    q%d: {}\n", i)
		handlers += fmt.Sprintf("    - {subject: jobs.s%d, sql: public.work, queue: q%[1]d}\n", i)
	}
	execute(t, db, `CREATE FUNCTION public.work(m jetbox.message) RETURNS void LANGUAGE sql AS 'SELECT pg_sleep(0.01)';
		CREATE TABLE public.archive (n int);
		CREATE FUNCTION public.archived() RETURNS bigint LANGUAGE sql BEGIN ATOMIC SELECT count(*) FROM public.archive; END`)
	tx, err := db.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = tx.Rollback(context.Background()) }()
	if _, err := tx.Exec(t.Context(), `LOCK TABLE public.archive`); err != nil {
		t.Fatal(err)
	}
	v := vars{"DATABASE_URL": dsn(db.Config().ConnConfig), "JETBOX_DATA_DIR": t.TempDir(), "JETBOX_CONFIG": yaml(t, text+handlers)}
	launch(t, v, "up").address(t)
	execute(t, db, `INSERT INTO jetbox.outbox (subject, payload) SELECT 'jobs.s' || i % $1, '1' FROM generate_series(1, 1000) i`, queues)
	most := 0
	testenv.Eventually(t, "all jobs and heartbeats", func() bool {
		most = max(most, one[int](t, db, `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name LIKE 'jetbox %'`))
		return one[bool](t, db, `SELECT (SELECT count(*) FROM jetbox.inbox WHERE subject <> '') = 1000 AND (SELECT count(*) FROM jetbox.daemon) > $1`, queues)
	})
	declared := one[int](t, db, `SELECT sum((details ->> 'connections')::int) + max((details ->> 'leader_connections')::int) FROM jetbox.daemon`)
	if most > declared || 2*declared > 97 {
		t.Errorf("the process used %d connections and declares %d, which must fit twice into a server with max_connections = 100", most, declared)
	}

	const warning = "the running jetbox processes can open"
	if _, stdout, stderr := invoke(t, v, "doctor"); strings.Contains(stdout+stderr, "SQLSTATE") {
		t.Errorf("doctor beside a locked table: %s%s", stdout, stderr)
	}
	execute(t, db, `ALTER DATABASE `+db.Config().ConnConfig.Database+` CONNECTION LIMIT 5`) // the limit does not apply to the test's superuser
	if _, stdout, _ := invoke(t, v, "doctor"); !strings.Contains(stdout, "CONNECTION LIMIT") {
		t.Errorf("doctor = %s, want a warning about the connection limit", stdout)
	}
	execute(t, db, `ALTER DATABASE `+db.Config().ConnConfig.Database+` CONNECTION LIMIT -1`)
	execute(t, db, `INSERT INTO jetbox.daemon (name, kind, host, version, details)
		VALUES ('large', 'worker', 'h', 'v', jsonb_build_object('connections', current_setting('max_connections')::int))`)
	if _, stdout, _ := invoke(t, v, "doctor"); !strings.Contains(stdout, warning) {
		t.Errorf("doctor = %s, want a warning about the connections", stdout)
	}
}
