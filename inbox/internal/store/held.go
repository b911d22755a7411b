package store

import (
	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

const parkSQL = `SELECT jetbox.park($1, $2)`

// Park moves deliveries to Postgres until their pause ends, they have a handler, or their rule gives them a turn. Once b's results have been read, parked contains the
// deliveries that were moved. The caller must ask NATS to redeliver the rest.
func (s Store) Park(b *pgx.Batch, ds []*delivery.Delivery, parked map[*delivery.Delivery]bool) {
	if len(ds) > 0 {
		s.noteUnhandled(b, delivery.Those(ds, func(d *delivery.Delivery) bool { return d.State == delivery.OnHold }))
		s.ScheduleRetries(b, ds, parked)
		b.Queue(parkSQL, delivery.IDs(delivery.Those(ds, func(d *delivery.Delivery) bool { return !d.StandsAside() })), s.Consumer)
	}
}

// YieldTurns stops the turns of the messages in ids from counting toward their limits. These messages need new turns before they start.
func (s Store) YieldTurns(b *pgx.Batch, ids []uuid.UUID) {
	if len(ids) > 0 {
		b.Queue(`SELECT jetbox.yield_turns($1::text[]::uuid[])`, uuid.UUIDs(ids).Strings())
	}
}
