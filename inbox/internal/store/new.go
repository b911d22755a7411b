package store

import (
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

// MayBeNew reports whether ds is a single job about which Postgres probably knows nothing, so that LoadIfNew is worth a try.
func MayBeNew(ds []*delivery.Delivery) bool {
	if len(ds) != 1 {
		return false
	}
	d := ds[0]
	enqueued, known := d.EnqueuedAt()
	return d.IsFirstDelivery() && d.IsOriginal() && !d.Finished && !d.Noted && d.State == delivery.New && known && time.Since(enqueued) < 24*time.Hour
}

// isNewSQL calls jetbox.is_new, but returns false if the message is from another origin ($5), or needs a claim ($6) while answers are in
// use. For an external call ($7), it also returns the lineage, as startFactsSQL does.
const isNewSQL = `
SELECT CASE WHEN jetbox.origin() <> $5 OR $6 AND jetbox.answers_are_used() THEN false ELSE jetbox.is_new($1, $2, $3, $4, false) END,
	CASE WHEN $7 AND jetbox.answers_are_used() THEN jetbox.answer_lineage() END`

// LoadIfNew is a cheap replacement for Load, for a job that satisfies MayBeNew. If the result is false after b has run, the caller has
// to call Load as well.
func (s Store) LoadIfNew(b *pgx.Batch, d *delivery.Delivery) (isNew *bool) {
	resetHistory(d)
	enqueued, _ := d.EnqueuedAt()
	origin, _ := wire.Origin(d.Msg.Headers())
	isNew, isCall := new(bool), d.RunsOutside()
	b.Queue(isNewSQL, s.Consumer, d.ID(), enqueued, deadletter.Text(d.Subject()), pgtype.Text{String: origin, Valid: origin != ""}, isCall && needsClaim(d), isCall).
		QueryRow(func(row pgx.Row) error { return row.Scan(isNew, &d.Lineage) })
	return isNew
}
