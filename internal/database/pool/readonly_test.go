package pool_test

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/database/pool"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

func TestNew_ReplacesSessionsThatBeganInReadOnlyMode(t *testing.T) {
	t.Parallel()
	owner := testenv.Database(t)
	alter := func(setting string) {
		testenv.Exec(t, owner, `BEGIN READ WRITE; ALTER DATABASE `+owner.Config().ConnConfig.Database+` SET default_transaction_read_only = `+setting+`; COMMIT`)
	}
	db, err := pool.New(t.Context(), owner.Config())
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	for _, want := range []string{"on", "off"} {
		alter(want)
		testenv.Eventually(t, "read-only mode to be "+want, func() bool { return testenv.Value[string](t, db, `SHOW transaction_read_only`) == want })
	}
}
