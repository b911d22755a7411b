package fleet

import (
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestSpare_ReplacesADeadConnectionAndClosesAnIdleOne(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	var s spare
	backend := func() (pid int) {
		t.Helper()
		err := s.use(t.Context(), Config{DB: db.Config().ConnConfig}, func(conn *pgx.Conn) error {
			return conn.QueryRow(t.Context(), `SELECT pg_backend_pid()`).Scan(&pid)
		})
		if err != nil {
			t.Fatal(err)
		}
		return pid
	}
	testenv.Exec(t, db, `SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE pid = $1`, backend())
	pid := backend()
	testenv.Eventually(t, "the idle connection is closed", func() bool {
		return !testenv.Value[bool](t, db, `SELECT EXISTS (SELECT FROM pg_stat_activity WHERE pid = $1)`, pid)
	})
}
