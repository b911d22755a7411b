package store

import (
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/streams"
)

// subjectPause is a row of jetbox.subject_pause. migrations/functions/subject_pauses.sql explains how it is enforced.
type subjectPause struct{ Pattern, Key string }

func isPaused(pauses []subjectPause, d *delivery.Delivery) bool {
	return slices.ContainsFunc(pauses, func(p subjectPause) bool {
		return (p.Key == "" || p.Key == d.Env.Key) && streams.Covers(p.Pattern, d.Subject())
	})
}

const subjectPausesSQL = `SELECT pattern, key FROM jetbox.subject_pause WHERE until > clock_timestamp()`

// findPaused queues a query for the subject pauses, and marks the deliveries that must not start. A call that has already finished is
// recorded as usual.
func (s Store) findPaused(b *pgx.Batch, ds []*delivery.Delivery) {
	if s.Worker == nil {
		return
	}
	b.Queue(subjectPausesSQL).Query(func(rows pgx.Rows) error {
		pauses, err := pgx.CollectRows(rows, pgx.RowToStructByPos[subjectPause])
		if err != nil {
			return err
		}
		for _, d := range ds {
			if d.State == delivery.New && (!d.Finished || d.IsUnhandled()) && isPaused(pauses, d) {
				d.State = delivery.OnHold
			}
		}
		return nil
	})
}

const parkSQL = `SELECT jetbox.park($1, $2)`

// Park moves deliveries to Postgres until their pause ends or they have a handler. Once b's results have been read, parked contains the
// deliveries that were moved. The caller must ask NATS to redeliver the rest.
func (s Store) Park(b *pgx.Batch, ds []*delivery.Delivery, parked map[*delivery.Delivery]bool) {
	if len(ds) > 0 {
		s.noteUnhandled(b, delivery.Those(ds, func(d *delivery.Delivery) bool { return d.State == delivery.OnHold }))
		s.schedule(b, ds, 0, parked)
		b.Queue(parkSQL, delivery.IDs(ds), s.Consumer)
	}
}
