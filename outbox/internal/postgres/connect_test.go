package postgres_test

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox/internal/postgres"
)

func TestMain(m *testing.M) { testenv.Main(m) }

func TestConnect_ReleasesTheLocksOfARelayThatIsKilledDuringAStatement(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	if !testenv.Value[bool](t, db, `SELECT version() ~ 'linux'`) {
		t.Skip("Postgres checks a client's connection only on Linux")
	}
	conn, err := postgres.Connect(t.Context(), db.Config().ConnConfig, "test", nil)
	if err != nil {
		t.Fatal(err)
	}
	isFree := func() bool { return testenv.Value[bool](t, db, `SELECT pg_try_advisory_xact_lock(1)`) }
	conn.PgConn().Exec(t.Context(), `SELECT pg_advisory_lock(1), pg_sleep(600)`)
	testenv.Eventually(t, "the lock is taken", func() bool { return !isFree() })
	if err := conn.PgConn().Conn().Close(); err != nil {
		t.Fatal(err)
	}
	testenv.Eventually(t, "the lock is released", isFree)
}
