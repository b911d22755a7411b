package pool_test

import (
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/database/pool"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestNew_DoesNotHandOutAConnectionForWhichAPoolerHasNoSession(t *testing.T) {
	t.Parallel()
	cfg, err := pgxpool.ParseConfig(testenv.StartPgBouncer(t, testenv.Database(t).Config().ConnConfig, "session", 1).URL)
	if err != nil {
		t.Fatal(err)
	}
	cfg.ConnConfig.ConnectTimeout = 5 * time.Second
	db, err := pool.New(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	only, err := db.Acquire(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer only.Release()
	if err := db.Ping(t.Context()); !errors.Is(err, database.ErrNoSession) {
		t.Errorf("a second connection returned %v, want ErrNoSession", err)
	}
}
