package store

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/deadletter"
	"github.com/jetboxhq/jetbox/internal/streams"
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

// lastDeferralsSQL finds the subjects whose latest failure was a deferral, oldest first. It examines only a sample.
const lastDeferralsSQL = `
SELECT job_subject AS subject, error FROM (
	SELECT DISTINCT ON (consumer, job_subject) * FROM (
		SELECT consumer, job_subject, attempt, failed_at, left(error, 1000) AS error FROM jetbox.failed_attempt
		WHERE job_subject IS NOT NULL AND retry_at IS NOT NULL LIMIT 50000) f
	ORDER BY consumer, job_subject, failed_at DESC, attempt) f
WHERE attempt = 0 AND jetbox.shares_history($1, consumer) ORDER BY failed_at`

// RestoreBreakers passes the latest deferral of each handler to its Judge, so that a restart does not close a circuit breaker.
func (s Store) RestoreBreakers(ctx context.Context, db database.DB, handlers []*delivery.Handler) error {
	return database.Transact(ctx, db, func(tx pgx.Tx) error {
		found, err := database.Collect[struct{ Subject, Error string }](ctx, tx, "look up the deferred messages", lastDeferralsSQL, s.Consumer)
		for _, f := range found {
			if i := slices.IndexFunc(handlers, func(h *delivery.Handler) bool { return streams.Covers(h.Subject, f.Subject) }); i >= 0 {
				handlers[i].Judge.Inherit(verdict.Deferral{At: time.Now(), Error: strings.TrimPrefix(f.Error, deadletter.NotCalled)})
			}
		}
		return err
	})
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
