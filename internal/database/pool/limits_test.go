package pool_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database/pool"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func open(t *testing.T, cfg *pgxpool.Config, size, extra int32) *pgxpool.Pool {
	t.Helper()
	cfg.MaxConns = size
	db, err := pool.NewWithExtra(t.Context(), cfg, extra)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(db.Close)
	return db
}

func TestBackground_TasksLeaveAConnectionForJobs(t *testing.T) {
	t.Parallel()
	db := open(t, testenv.Database(t).Config(), pool.MaxBackground+1, 0)
	background := pool.Background(t.Context())
	var held *pgxpool.Conn
	for range pool.MaxBackground {
		var err error
		if held, err = db.Acquire(background); err != nil {
			t.Fatal(err)
		}
		defer held.Release()
	}
	brief, cancel := context.WithTimeout(background, 300*time.Millisecond)
	defer cancel()
	if err := db.Ping(brief); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("another background task got %v, want it to wait", err)
	}
	if err := db.Ping(t.Context()); err != nil {
		t.Errorf("a job gets no connection: %v", err)
	}
	held.Release()
	if err := db.Ping(background); err != nil {
		t.Errorf("a background task gets no connection after another one has finished: %v", err)
	}
}

func TestPool_OpensExtraConnectionsOnlyWhileHalfOfTheLimitIsFree(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for limit, want := range map[int]int32{4: 2, 10: 5, 40: 7} {
		t.Run(fmt.Sprint("limit ", limit), func(t *testing.T) {
			t.Parallel()
			server := testenv.OwnPostgres(t, t.TempDir()) // the sessions of other tests would count toward max_connections
			cfg, err := pgxpool.ParseConfig(server.URL())
			if err != nil {
				t.Fatal(err)
			}
			testenv.Exec(t, open(t, cfg.Copy(), 1, 0), fmt.Sprintf(`CREATE ROLE limited LOGIN PASSWORD 'secret' CONNECTION LIMIT %d`, limit))
			cfg.ConnConfig.User, cfg.ConnConfig.Password = "limited", "secret"
			db := open(t, cfg, 2, 5)

			ctx, stop := context.WithCancel(t.Context())
			var callers sync.WaitGroup
			defer callers.Wait()
			defer stop()
			for range 10 {
				callers.Go(func() {
					for ctx.Err() == nil {
						if _, err := db.Exec(t.Context(), `SELECT pg_sleep(0.1)`); err != nil {
							t.Errorf("a statement failed: %v", err)
						}
					}
				})
			}
			testenv.Eventually(t, "the pool to grow", func() bool { return db.Stat().TotalConns() >= want })
			served := db.Stat().AcquireCount()
			testenv.Eventually(t, "a few more seconds of load", func() bool { return db.Stat().AcquireCount() > served+int64(40*want) })
			if got := db.Stat().TotalConns(); got > want {
				t.Errorf("the pool has %d connections, want %d", got, want)
			}
		})
	}
}
