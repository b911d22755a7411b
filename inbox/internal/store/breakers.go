package store

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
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

// deferralsSQL summarizes the deferred messages of each subject, from a sample. error is empty unless the subject's latest failure was a deferral.
const deferralsSQL = `
SELECT job_subject AS subject, (array_agg(CASE WHEN deferred THEN left(error, 1000) ELSE '' END ORDER BY failed_at DESC, attempt))[1] AS error,
	array_agg(DISTINCT coalesce(busy_key, '')) FILTER (WHERE deferred AND retry_at > now()) AS keys
FROM (SELECT *, kind IN ('deferred', 'blocked') AS deferred FROM jetbox.failed_attempt WHERE job_subject IS NOT NULL AND retry_at IS NOT NULL LIMIT 50000) f
GROUP BY consumer, job_subject HAVING bool_or(deferred) AND jetbox.shares_history($1, min(consumer)) ORDER BY max(failed_at)`

// RestoreBreakers tells the Judge of each handler which messages were deferred before this worker started.
func (s Store) RestoreBreakers(ctx context.Context, db database.DB, handlers []*delivery.Handler) error {
	type deferrals struct {
		Subject, Error string
		Keys           []string
	}
	return database.Transact(ctx, db, func(tx pgx.Tx) error {
		found, err := database.Collect[deferrals](ctx, tx, "look up the deferred jobs", deferralsSQL, s.Consumer)
		for _, f := range found {
			if i := slices.IndexFunc(handlers, func(h *delivery.Handler) bool { return wildcard.Covers(h.Subject, f.Subject) }); i >= 0 {
				handlers[i].Judge.Inherit(f.Error, f.Keys)
			}
		}
		return err
	})
}

const refundSQL = `SELECT jetbox.refund_tokens($1)`

// RefundTokens refunds the rate limit tokens of the deliveries in ds whose handler was not called, because of a circuit breaker,
// another crash suspect, an open cancellation or their expiry. If a message becomes a dead letter because it has no handler, its token is
// refunded only if it received its turn recently, because the token bucket has been refilling since then.
func (s Store) RefundTokens(b *pgx.Batch, ds []*delivery.Delivery) {
	ds = delivery.Those(ds, func(d *delivery.Delivery) bool {
		busy, ok := errors.AsType[*verdict.BusyError](d.Failure)
		if d.Outcome.Kind == delivery.Dead {
			return d.HasTurn() && d.IsUnhandled() && time.Since(d.Meta.Timestamp) < time.Second
		}
		return (ok && busy.NotCalled || d.TooLate || d.StandsAside()) && d.HasTurn()
	})
	if len(ds) > 0 {
		b.Queue(refundSQL, delivery.IDs(ds))
	}
}
