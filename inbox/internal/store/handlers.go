package store

import (
	"context"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/deadletter"
	"github.com/jetboxhq/jetbox/internal/streams"
)

// A worker renews its row every minute, so an older row belongs to a worker that has crashed.
const isCurrent = `seen_at BETWEEN now() - interval '90 seconds' AND now() + interval '90 seconds'`

const announceSQL = `
WITH crashed AS (
	DELETE FROM jetbox.worker_handlers WHERE worker IN (
		SELECT worker FROM jetbox.worker_handlers WHERE worker <> $1::text::uuid AND NOT ` + isCurrent + ` FOR UPDATE SKIP LOCKED))
INSERT INTO jetbox.worker_handlers (worker, consumer, subjects) VALUES ($1::text::uuid, $2, $3)
ON CONFLICT (worker) DO UPDATE SET seen_at = excluded.seen_at`

// AnnounceHandlers tells the other workers of the consumer which subjects a worker has handlers for. It must be repeated
// every minute.
func (s Store) AnnounceHandlers(ctx context.Context, tx pgx.Tx, worker uuid.UUID, handlers []*delivery.Handler) error {
	subjects := make([]string, len(handlers))
	for i, h := range handlers {
		subjects[i] = h.Subject
	}
	return database.Exec(ctx, tx, "register the worker's handlers", announceSQL, worker.String(), s.Consumer, streams.Pattern(subjects))
}

const withdrawSQL = `DELETE FROM jetbox.worker_handlers WHERE worker = $1::text::uuid`

// WithdrawHandlers undoes AnnounceHandlers.
func (s Store) WithdrawHandlers(ctx context.Context, db database.DB, worker uuid.UUID) error {
	return database.Transact(ctx, db, func(tx pgx.Tx) error {
		return database.Exec(ctx, tx, "unregister the worker's handlers", withdrawSQL, worker.String())
	})
}

const handledElsewhereSQL = `
SELECT id FROM unnest($2::uuid[], $3::text[]) AS m (id, subject)
WHERE EXISTS (SELECT FROM jetbox.worker_handlers WHERE consumer = $1 AND m.subject ~ subjects AND ` + isCurrent + `)`

// findHandledElsewhere queues a query for the deliveries in ds that this worker cannot handle but another running worker can.
func (s Store) findHandledElsewhere(b *pgx.Batch, ds []*delivery.Delivery) {
	if ds = delivery.Those(ds, func(d *delivery.Delivery) bool { return d.Handler == nil }); len(ds) == 0 {
		return
	}
	subjects := delivery.Column(ds, func(d *delivery.Delivery) string { return deadletter.Text(d.Subject()) })
	Ask(b, ds, func(d *delivery.Delivery) {
		if d.State == delivery.New {
			d.State = delivery.NotNow
		}
	}, nil, handledElsewhereSQL, s.Consumer, delivery.IDs(ds), subjects)
}
