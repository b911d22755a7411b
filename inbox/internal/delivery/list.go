package delivery

import (
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

// Those returns the deliveries in ds that satisfy the predicate.
func Those(ds []*Delivery, is func(*Delivery) bool) (list []*Delivery) {
	for _, d := range ds {
		if is(d) {
			list = append(list, d)
		}
	}
	return list
}

// Without returns the deliveries in ds that are not in others.
func Without(ds, others []*Delivery) []*Delivery {
	if len(others) == 0 {
		return ds
	}
	excluded := make(map[*Delivery]bool, len(others))
	for _, d := range others {
		excluded[d] = true
	}
	return Those(ds, func(d *Delivery) bool { return !excluded[d] })
}

// Column maps each delivery in ds to a value, for use as an array argument of a query.
func Column[T any](ds []*Delivery, of func(*Delivery) T) []T {
	list := make([]T, len(ds)) // a nil slice would be sent as NULL
	for i, d := range ds {
		list[i] = of(d)
	}
	return list
}

// IDs returns the IDs of ds.
func IDs(ds []*Delivery) []pgtype.UUID { return Column(ds, (*Delivery).ID) }

// Args returns the columns of jetbox.message for ds: id, subject, key, headers, payload, payload_bytes, content_type and
// attempt. It also returns the payload column separately, with nil for each message that uses payload_bytes.
func Args(ds []*Delivery) (args []any, payloads []*string) {
	payloads, raw, types := make([]*string, len(ds)), make([][]byte, len(ds)), make([]string, len(ds))
	for i, d := range ds {
		p := d.Payload()
		payloads[i], raw[i] = deadletter.SplitPayload(p.ContentType, p.Body)
		types[i] = deadletter.Text(p.ContentType)
	}
	keys := Column(ds, func(d *Delivery) string { return deadletter.Text(d.Env.Key) })
	headers := Column(ds, func(d *Delivery) *string { return deadletter.HeaderText(d.Env.Headers) })
	attempts := Column(ds, func(d *Delivery) int { return d.Attempt })
	return []any{IDs(ds), Column(ds, (*Delivery).Subject), keys, headers, payloads, raw, types, attempts}, payloads
}
