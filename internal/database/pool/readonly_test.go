package pool_test

import (
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database/pool"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

func TestNew_ReplacesSessionsThatBeganInReadOnlyMode(t *testing.T) {
	t.Parallel()
	owner := testenv.Database(t)
	db, err := pool.New(t.Context(), owner.Config())
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	for _, want := range []string{"on", "off"} {
		setReadOnly(t, owner, want)
		testenv.Eventually(t, "read-only mode to be "+want, func() bool { return testenv.Value[string](t, db, `SHOW transaction_read_only`) == want })
	}
}

func TestNew_ReplacesTheReadOnlySessionsThatAPoolerHasKept(t *testing.T) {
	t.Parallel()
	owner := testenv.Database(t)
	setReadOnly(t, owner, "on") // before PgBouncer opens its first session, which would otherwise stay writable
	cfg, err := pgxpool.ParseConfig(testenv.StartPgBouncer(t, owner.Config().ConnConfig, "session", 10).URL)
	if err != nil {
		t.Fatal(err)
	}
	db, err := pool.New(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	for _, want := range []string{"on", "off"} {
		setReadOnly(t, owner, want)
		db.Reset()
		testenv.Eventually(t, "read-only mode to be "+want, func() bool {
			var got string
			return db.QueryRow(t.Context(), `SHOW transaction_read_only`).Scan(&got) == nil && got == want
		})
	}
}

func setReadOnly(t *testing.T, owner *pgxpool.Pool, setting string) {
	t.Helper()
	testenv.Exec(t, owner, `BEGIN READ WRITE; ALTER DATABASE `+owner.Config().ConnConfig.Database+` SET default_transaction_read_only = `+setting+`; COMMIT`)
}
