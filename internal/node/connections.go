package node

import (
	"cmp"
	"context"
	"log/slog"
	"slices"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/database/pool"
	"github.com/jetboxhq/jetbox/outbox"
)

// minPool is the smallest size of a worker's pool. Background tasks can never occupy all of it.
const minPool = pool.MaxBackground + 1

// Parts describes a process that runs a worker.
type Parts struct {
	Relay    *outbox.RelayConfig // nil if the process has no relay
	Worker   *inbox.WorkerConfig
	Handlers []inbox.Handler
	PoolSize int // the size of the worker's pool if the user has chosen it, and otherwise zero
	API      int // the most connections that the jobs API can use, or zero if the process does not serve it
}

// Budget divides a process's connections to Postgres among its parts. Every part has connections of its own, so a slow request or
// page cannot delay jobs. docs/hosting.md lists the same figures.
type Budget struct {
	Standby int // the relay, while it is not the leader
	Leader  int // the relay's additional connections while it is the leader
	API     int
	Pages   int // the dashboard and the metrics
	Worker  int // the worker's pool
	Extra   int // the connections that the worker's pool may add while Postgres has room
	Listing int // for the list of running calls, while the worker's pool is exhausted
}

// RelayBudget returns the budget of a process that runs only a relay.
func RelayBudget(cfg outbox.RelayConfig) Budget {
	// A standby needs its lease and its heartbeat. Each stream needs two connections, and a third while its jobs are republished.
	b := Budget{Standby: 2, Leader: 4 + 3*max(len(cfg.Streams), 1) + len(cfg.Subscriptions)}
	if cfg.OwnBroker {
		b.Standby++ // for following the leader's NATS server
	}
	return b
}

// NewBudget returns a budget that uses at most half of limit, the number of connections that Postgres allows. If the worker's default
// concurrency does not fit, NewBudget lowers it in parts.Worker and logs that. It never changes a size that the user has set.
func NewBudget(ctx context.Context, parts Parts, limit int, log *slog.Logger) Budget {
	var b Budget
	if parts.Relay != nil {
		b = RelayBudget(*parts.Relay)
		b.Standby-- // the heartbeat uses the worker's pool
	}
	if parts.API > 0 {
		b.API = min(max(limit/20, 1), parts.API)
		b.Pages = min(b.API, 2)
	}
	cfg := parts.Worker
	b.Listing = 1
	wanted, available := cfg.Connections(), max(limit/2-b.Total(), minPool)
	switch {
	case parts.PoolSize > 0 || setsConcurrency(*cfg):
		b.Worker = cmp.Or(parts.PoolSize, wanted)
	case !RunsTransactions(parts.Handlers): // the worker runs only short statements
		b.Worker, b.Extra = minPool, min(wanted, available)-minPool
	case wanted <= available:
		b.Worker = wanted
	default:
		b.Worker = available
		cfg.Concurrency = min(max(available-2, minPool-1), 8) // one or two connections are kept for short statements, and 8 is the default
		log.LogAttrs(ctx, slog.LevelInfo, "Postgres has a low connection limit, so this process uses fewer connections: set worker.concurrency to override this",
			slog.Int("limit", limit), slog.Int("connections", b.Total()), slog.Int("concurrency", cfg.Concurrency))
	}
	return b
}

// Total returns how many connections the process can open as the leader. It omits Extra, which cannot exhaust Postgres.
func (b Budget) Total() int { return b.Standby + b.Leader + b.API + b.Pages + b.Worker + b.Listing }

// OpenWorkerPool returns the worker's pool, which is configured like db except for its size.
func (b Budget) OpenWorkerPool(ctx context.Context, db *pgxpool.Config) (*pgxpool.Pool, error) {
	db = db.Copy()
	db.ConnConfig.OnNotice = inbox.OnNotice
	db.MaxConns = int32(b.Worker)
	db.MinConns = max(db.MinConns, 1) // Postgres may have no connection left when the next job arrives
	return pool.NewWithExtra(ctx, db, int32(b.Extra))
}

// RunsTransactions reports whether any of the handlers runs on the worker's connections.
func RunsTransactions(handlers []inbox.Handler) bool {
	return slices.ContainsFunc(handlers, inbox.Handler.Transactional)
}

// setsConcurrency reports whether cfg sets the concurrency of any queue.
func setsConcurrency(cfg inbox.WorkerConfig) bool {
	for _, q := range cfg.Queues {
		if q.Concurrency != 0 {
			return true
		}
	}
	return cfg.Concurrency != 0
}
