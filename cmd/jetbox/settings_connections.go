package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/admin/api"
	"github.com/jetboxhq/jetbox/internal/database/pool"
	"github.com/jetboxhq/jetbox/internal/node"
)

// pools are a daemon's connection pools. Each is nil if the daemon does not need it.
type pools struct {
	shared *pgxpool.Pool // for the worker, the heartbeats and the readiness checks
	api    *pgxpool.Pool // the same as shared, unless handlers run on that pool
	pages  *pgxpool.Pool // for the dashboard and the metrics, so that a slow page does not delay jobs
}

// httpConnections returns how many connections HTTP requests can open in addition to the shared pool.
func (p pools) httpConnections() (n int) {
	for _, db := range []*pgxpool.Pool{p.api, p.pages} {
		if db != nil && db != p.shared {
			n += int(db.Stat().MaxConns())
		}
	}
	return n
}

// openPools creates the pools of jetbox up, for a database that allows limit connections. Only the shared pool keeps a connection
// while the process is idle.
func (s *settings) openPools(ctx context.Context, db *pgxpool.Config, limit int) (err error) {
	size := int32(min(max(limit/20, 1), api.MaxConns))
	if s.pools.pages, err = s.pool(ctx, db, min(size, 2)); err != nil {
		return err
	}
	if node.RunsTransactions(s.handlers) { // handlers need different session settings from the API, and can hold a connection for hours
		if s.pools.api, err = s.pool(ctx, db, size); err != nil {
			return err
		}
	}
	standby, leader := node.RelayConnections(s.relay)
	err = s.openSharedPool(ctx, db, limit, standby+leader+s.pools.httpConnections())
	s.pools.api = cmp.Or(s.pools.api, s.pools.shared)
	return err
}

// openSharedPool creates the worker's pool. The argument "others" is the number of connections that the rest of the process uses.
func (s *settings) openSharedPool(ctx context.Context, db *pgxpool.Config, limit, others int) (err error) {
	size := int(db.MaxConns)
	if !setsPoolSize(db) {
		size = node.FitWorker(ctx, &s.worker, s.handlers, limit, others, s.log)
	}
	if db = node.WorkerPool(db, size); node.RunsTransactions(s.handlers) {
		db.ConnConfig.AfterConnect = nil // handlers get the database's default session settings
	}
	s.pools.shared, err = s.pool(ctx, db, db.MaxConns)
	return err
}

// pool creates a connection pool, which settings.close closes later.
func (s *settings) pool(ctx context.Context, db *pgxpool.Config, conns int32) (*pgxpool.Pool, error) {
	db = db.Copy()
	db.MaxConns = conns
	opened, err := pool.New(ctx, db)
	if err == nil {
		s.release = append(s.release, func() { pool.Close(opened) })
	}
	return opened, err
}

func setsPoolSize(db *pgxpool.Config) bool {
	return strings.Contains(db.ConnString(), "pool_max_conns")
}

// checkPool records an error if pool_max_conns is explicitly set too low.
func (s *settings) checkPool(db *pgxpool.Config) {
	need := int32(s.worker.Connections())
	if db != nil && setsPoolSize(db) && db.MaxConns < need {
		s.note(fmt.Errorf("DATABASE_URL: pool_max_conns is %d, but must be at least %d: raise it, or lower the worker's concurrency", db.MaxConns, need))
	}
}
