package node

import (
	"context"
	"log/slog"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/outbox"
)

// minPool is the smallest pool that a worker is given. Its handlers may then use all of it.
const minPool = 2

// RelayConnections returns how many connections a relay opens as a standby, and how many more as the leader.
func RelayConnections(cfg outbox.RelayConfig) (standby, leader int) {
	if standby = 1; cfg.OwnBroker {
		standby++ // for following the leader's NATS server
	}
	return standby, 3 + 2*max(len(cfg.Streams), 1) + len(cfg.Subscriptions)
}

// FitWorker returns the size of the worker's pool, such that the process uses at most half of limit, the number of connections that
// Postgres allows. The argument "others" is the number of connections that the rest of the process uses. If the default size does not fit,
// FitWorker lowers cfg.Concurrency and logs that. It never changes a concurrency that the user has set.
func FitWorker(ctx context.Context, cfg *inbox.WorkerConfig, limit, others int, log *slog.Logger) int {
	others++ // the list of running calls has a connection outside of the pool
	size := max(limit/2-others, minPool)
	if SetsConcurrency(*cfg) || size >= cfg.Connections() {
		return cfg.Connections()
	}
	cfg.Concurrency = min(max(size-2, minPool), 8) // two connections are kept for short statements, and 8 is the default
	log.LogAttrs(ctx, slog.LevelInfo, "Postgres has a low connection limit, so this process uses fewer connections: set worker.concurrency to override this",
		slog.Int("limit", limit), slog.Int("connections", size+others), slog.Int("concurrency", cfg.Concurrency))
	return size
}

// SetsConcurrency reports whether cfg sets the concurrency of any queue.
func SetsConcurrency(cfg inbox.WorkerConfig) bool {
	for _, q := range cfg.Queues {
		if q.Concurrency != 0 {
			return true
		}
	}
	return cfg.Concurrency != 0
}
