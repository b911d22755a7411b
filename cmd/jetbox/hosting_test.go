package main

import (
	"log/slog"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/cmd/internal/handlers"
	"github.com/jetboxhq/jetbox/cmd/internal/postgres"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/admin/api"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/node"
)

func TestMemoryLimit_LeavesRoomForAParentAndYieldsToGOMEMLIMIT(t *testing.T) {
	t.Parallel()
	for want, s := range map[int64]*settings{800: {}, 500: {pipe: new(handlers.Pipe)}, 0: {env: environment{"GOMEMLIMIT": "off"}}} {
		if got, unlimited := s.memoryLimit(1000), s.memoryLimit(0); got != want || unlimited != 0 {
			t.Errorf("the limit is %d of 1000 bytes, and %d without a container, want %d and 0", got, unlimited, want)
		}
	}
}

func TestPools_KeepTheUsersSizesAndWorkBesideSlowPagesAndRequests(t *testing.T) {
	t.Parallel()
	url := dsn(testenv.EmptyDatabase(t))
	sql := []inbox.Handler{inbox.SQLFunction("jobs.x", "work")}
	for name, c := range map[string]struct {
		handlers                         []inbox.Handler
		option                           string
		limit, concurrency, shared, http int
	}{
		"calls":            {limit: 97, shared: 10, http: 6},
		"calls, low limit": {limit: 20, shared: 3, http: 2},
		"SQL":              {handlers: sql, limit: 97, shared: 10, http: 6},
		"a low limit":      {handlers: sql, limit: 20, shared: 3, http: 2},
		"concurrency":      {limit: 20, concurrency: 12, shared: 14, http: 2},
		"pool_max_conns":   {limit: 20, option: "&pool_max_conns=15", shared: 15, http: 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db, err := postgres.Parse("DATABASE_URL", url+c.option, "up")
			if err != nil {
				t.Fatal(err)
			}
			s := &settings{handlers: c.handlers, worker: inbox.WorkerConfig{Concurrency: c.concurrency}, log: slog.New(slog.DiscardHandler)}
			t.Cleanup(s.close)
			if err := s.openPools(t.Context(), db, node.Parts{Relay: &s.relay, API: api.MaxConns}, c.limit); err != nil {
				t.Fatal(err)
			}
			if shared, http := int(s.pools.shared.Stat().MaxConns()), int(s.pools.api.Stat().MaxConns()+s.pools.pages.Stat().MaxConns()); shared != c.shared || http != c.http {
				t.Errorf("%d shared connections and %d for HTTP, want %d and %d", shared, http, c.shared, c.http)
			}
			occupy := func(db *pgxpool.Pool) {
				for range db.Stat().MaxConns() {
					request, err := db.Acquire(t.Context())
					if err != nil {
						t.Fatal(err)
					}
					t.Cleanup(request.Release)
				}
			}
			occupy(s.pools.pages)
			occupy(s.pools.api)
			execute(t, s.pools.shared, `SELECT`)
		})
	}
}
