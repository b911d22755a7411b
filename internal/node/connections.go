package node

import (
	"context"
	"log/slog"
	"slices"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/outbox"
)

// minPool is the size of a worker's pool if it runs only short statements, and otherwise its smallest size.
const minPool = 3

// RelayConnections returns how many connections a relay opens as a standby, and how many more it can open as the leader.
func RelayConnections(cfg outbox.RelayConfig) (standby, leader int) {
	if standby = 1; cfg.OwnBroker {
		standby++ // for following the leader's NATS server
	}
	return standby, 3 + 2*max(len(cfg.Streams), 1) + len(cfg.Subscriptions)
}

// FitWorker returns the size of the worker's pool, such that the process uses at most half of limit, the number of connections that
// Postgres allows. The argument "others" is the number of connections that the rest of the process uses. If the default size does not fit,
// FitWorker lowers cfg.Concurrency and logs that. It never changes a concurrency that the user has set.
func FitWorker(ctx context.Context, cfg *inbox.WorkerConfig, handlers []inbox.Handler, limit, others int, log *slog.Logger) int {
	if !setsConcurrency(*cfg) && !RunsTransactions(handlers) {
		return minPool
	}
	others++ // the list of running calls opens a connection if the pool is exhausted
	size := max(limit/2-others, minPool)
	if setsConcurrency(*cfg) || size >= cfg.Connections() {
		return cfg.Connections()
	}
	cfg.Concurrency = min(max(size-2, minPool-1), 8) // one or two connections are kept for short statements, and 8 is the default
	log.LogAttrs(ctx, slog.LevelInfo, "Postgres has a low connection limit, so this process uses fewer connections: set worker.concurrency to override this",
		slog.Int("limit", limit), slog.Int("connections", size+others), slog.Int("concurrency", cfg.Concurrency))
	return size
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
