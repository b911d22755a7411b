package store

import (
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/deadletter"
)

const retryRequestsSQL = `SELECT id, age FROM jetbox.retry_requests($1, $2, $3)`

// findRetryRequests sets ResumedAt for the deliveries that an open circuit breaker would defer.
func (l *load) findRetryRequests(b *pgx.Batch) {
	ds := delivery.Those(l.ds, func(d *delivery.Delivery) bool {
		return l.Worker != nil && !d.Finished && d.Handler.Judge.IsBlocked(d.Env.Key)
	})
	if len(ds) == 0 {
		return
	}
	var age time.Duration
	queued := time.Now() // taken before the query, so that a slow response cannot make a request seem newer than a breaker's last trip
	keys := delivery.Column(ds, func(d *delivery.Delivery) string { return deadletter.Text(d.Env.Key) })
	Ask(b, ds, func(d *delivery.Delivery) { d.ResumedAt = queued.Add(-age) }, []any{&age},
		retryRequestsSQL, delivery.IDs(ds), delivery.Column(ds, (*delivery.Delivery).Subject), keys)
}

const refundSQL = `SELECT jetbox.refund_tokens($1)`

// RefundTokens refunds the rate limit tokens of the deliveries in ds whose handler was not called, because of a circuit breaker or
// another crash suspect.
func (s Store) RefundTokens(b *pgx.Batch, ds []*delivery.Delivery) {
	ds = delivery.Those(ds, func(d *delivery.Delivery) bool {
		busy, ok := errors.AsType[*verdict.BusyError](d.Failure)
		return (ok && busy.NotCalled || d.BehindSuspect) && d.HasTurn()
	})
	if len(ds) > 0 {
		b.Queue(refundSQL, delivery.IDs(ds))
	}
}
