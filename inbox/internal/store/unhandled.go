package store

import (
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// migrations/functions/unhandled.sql explains what happens to a message without a handler.

const findHandlersSQL = `SELECT subject, elsewhere, waited FROM jetbox.find_handlers($1, $2, $3)`

// findHandlers queues a query for the deliveries that this worker has no handler for. They are left to another running worker
// that has one, and otherwise wait for a handler. A delivery is rejected only after it has waited for UnhandledTimeout.
func (l *load) findHandlers(b *pgx.Batch) {
	ds := delivery.Those(l.ds, (*delivery.Delivery).IsUnhandled)
	if len(ds) == 0 || l.Worker == nil {
		return
	}
	b.Queue(findHandlersSQL, l.Worker.Stream, l.Consumer, delivery.Column(ds, (*delivery.Delivery).Subject)).Query(func(rows pgx.Rows) error {
		var subject string
		var elsewhere bool
		var waited time.Duration
		_, err := pgx.ForEachRow(rows, []any{&subject, &elsewhere, &waited}, func() error {
			for _, d := range ds {
				switch {
				case d.Subject() != subject:
				case elsewhere:
					l.about(d).handledElsewhere = true
				case min(waited, age(d)) < l.Worker.UnhandledTimeout:
					l.about(d).awaitsHandler = true
				}
			}
			return nil
		})
		return err
	})
}

// age returns the time since d was enqueued. If its ID has no timestamp, the result is longer than any timeout.
func age(d *delivery.Delivery) time.Duration {
	enqueued, _ := d.EnqueuedAt()
	return time.Since(enqueued)
}

const noteUnhandledSQL = `SELECT * FROM jetbox.note_unhandled($1, $2, $3, $4)`

// checksPerTimeout is how many times a message without a handler is redelivered during the timeout.
const checksPerTimeout = 6

// noteUnhandled queues a statement that records the subjects of the deliveries in ds that have no handler.
func (s Store) noteUnhandled(b *pgx.Batch, ds []*delivery.Delivery) {
	if ds = delivery.Those(ds, (*delivery.Delivery).IsUnhandled); len(ds) == 0 {
		return
	}
	subjects := slices.Compact(slices.Sorted(slices.Values(delivery.Column(ds, (*delivery.Delivery).Subject))))
	checkAfter := max(s.Worker.UnhandledTimeout/checksPerTimeout, time.Second)
	b.Queue(noteUnhandledSQL, s.Worker.Stream, s.Consumer, subjects, checkAfter).Query(func(rows pgx.Rows) error {
		first, err := pgx.CollectRows(rows, pgx.RowTo[string])
		for _, subject := range first {
			streams.LogUnhandled(s.Worker.Log, subject, s.Worker.UnhandledTimeout)
		}
		return err
	})
}

// endListeners queues a statement that ends the listeners of the dead letters in ds that have no handler.
func (s Store) endListeners(b *pgx.Batch, ds []*delivery.Delivery) {
	if ds = delivery.Those(ds, (*delivery.Delivery).IsUnhandled); len(ds) == 0 || s.Worker == nil {
		return
	}
	b.Queue(`SELECT jetbox.end_unhandled_listeners($1)`, delivery.Column(ds, (*delivery.Delivery).Subject)).Query(func(rows pgx.Rows) error {
		ended, err := pgx.CollectRows(rows, pgx.RowTo[string])
		for _, subject := range ended {
			s.Worker.Log.Warn("this listener gets no more events, because its jobs have become dead letters without a handler: to restore it, deploy the handler",
				"subject", subject)
		}
		return err
	})
}
