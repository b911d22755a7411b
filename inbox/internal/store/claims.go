package store

import (
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

// needsClaim reports whether d's external call must wait if another copy of its message is starting the same call, or if an
// uncommitted transaction has answered the message.
func needsClaim(d *delivery.Delivery) bool { return d.MayBeEarly() && !d.MustWait() }

const releaseClaimsSQL = `
UPDATE jetbox.failed_attempt SET claimed_by = NULL WHERE ctid = ANY (ARRAY (
	SELECT f.ctid FROM jetbox.failed_attempt f WHERE f.message_id = ANY ($1::uuid[]) AND f.claimed_by = ANY ($2::bigint[]) FOR NO KEY UPDATE SKIP LOCKED))`

// ReleaseClaims releases the claims of the deliveries in ds that had to wait instead of starting their call. Otherwise they would
// delay the next copies of their messages.
func (s Store) ReleaseClaims(b *pgx.Batch, ds []*delivery.Delivery) {
	ds = delivery.Those(ds, func(d *delivery.Delivery) bool {
		return d.State != delivery.New && d.OnRecord() && d.Handler != nil && d.Handler.Outside
	})
	if len(ds) > 0 {
		b.Queue(releaseClaimsSQL, delivery.IDs(ds), copies(ds))
	}
}

func copies(ds []*delivery.Delivery) []uint64 {
	return delivery.Column(ds, func(d *delivery.Delivery) uint64 { return d.Meta.Sequence.Stream })
}
