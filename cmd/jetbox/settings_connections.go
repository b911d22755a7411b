package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database/pool"
	"github.com/jetboxhq/jetbox/internal/node"
)

// pools are a daemon's connection pools. Each is nil if the daemon does not need it.
type pools struct {
	shared *pgxpool.Pool // for the worker, the heartbeats and the readiness checks
	api    *pgxpool.Pool
	pages  *pgxpool.Pool // for the dashboard and the metrics
}

// openPools creates the pools of a process that runs a worker and the given other parts, for a database that allows limit connections.
// Only the shared pool keeps a connection while the process is idle.
func (s *settings) openPools(ctx context.Context, db *pgxpool.Config, parts node.Parts, limit int) (err error) {
	parts.Worker, parts.Handlers = &s.worker, s.handlers
	if setsPoolSize(db) {
		parts.PoolSize = int(db.MaxConns)
	}
	if s.budget = node.NewBudget(ctx, parts, limit, s.log); s.budget.API > 0 {
		if s.pools.pages, err = s.pool(ctx, db, int32(s.budget.Pages)); err != nil {
			return err
		}
		if s.pools.api, err = s.pool(ctx, db, int32(s.budget.API)); err != nil {
			return err
		}
	}
	if db = db.Copy(); node.RunsTransactions(s.handlers) {
		db.ConnConfig.AfterConnect = nil // handlers get the database's default session settings
	}
	if s.pools.shared, err = s.budget.OpenWorkerPool(ctx, db); err == nil {
		s.release = append(s.release, func() { pool.Close(s.pools.shared) })
	}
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
