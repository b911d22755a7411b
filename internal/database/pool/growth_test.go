package pool_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/internal/database/pool"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestPool_SharesItsOpenConnectionWhilePostgresRefusesMore(t *testing.T) {
	t.Parallel()
	cfg := testenv.Database(t).Config()
	var refuse atomic.Bool
	cfg.MinConns, cfg.BeforeConnect = 1, func(context.Context, *pgx.ConnConfig) error {
		if refuse.Load() {
			return &pgconn.PgError{Code: "53300"}
		}
		return nil
	}
	db, err := pool.New(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	testenv.Eventually(t, "the first connection", func() bool { return db.Stat().IdleConns() == 1 })
	refuse.Store(true)
	var failed atomic.Int32
	var callers sync.WaitGroup
	for range 8 {
		callers.Go(func() {
			for range 25 {
				if _, err := db.Exec(t.Context(), `SELECT pg_sleep(0.001)`); err != nil {
					failed.Add(1)
				}
			}
		})
	}
	callers.Wait()
	if n := failed.Load(); n > 100 { // pgxpool alone fails all statements of seven callers
		t.Errorf("%d of 200 statements failed, want only the occasional attempts to connect", n)
	}

	refuse.Store(false)
	only, err := db.Acquire(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer only.Release()
	if err := db.Ping(pool.Background(t.Context())); err != nil {
		t.Errorf("a background task gets no second connection: %v", err)
	}
}
