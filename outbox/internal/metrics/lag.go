package metrics

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/tables/inspect"
)

// MeasureLag updates the gauges for pending messages. It queries the database only if pending is true, and keeps the
// previous values if the query fails.
func (m *Relay) MeasureLag(ctx context.Context, conn *pgx.Conn, pending bool) {
	var n int64
	var age time.Duration
	if pending {
		var err error
		if n, age, err = inspect.Lag(ctx, conn); err != nil {
			return
		}
	}
	m.pending.Set(float64(n))
	m.oldest.Set(age.Seconds())
}

// waitingSQL counts the waiting messages of each rule. Messages that have a unique key but no rule are counted under the
// empty pattern.
const waitingSQL = `
SELECT s.pattern, (SELECT count(*) FROM (
	SELECT FROM jetbox.live_waiting w WHERE w.pattern = s.pattern AND w.turn_at IS NULL AND coalesce(w.due_at, '-infinity') <= now() LIMIT $1) w)
FROM (SELECT pattern FROM jetbox.subject UNION ALL SELECT '') s`

// retryingSQL includes the retries that are due and waiting for a worker, because NATS does not count them.
const retryingSQL = `
SELECT count(*) FROM (SELECT DISTINCT message_id FROM jetbox.failed_attempt LIMIT $1) f
WHERE EXISTS (SELECT FROM jetbox.waiting w WHERE w.message_id = f.message_id AND (w.turn_at IS NOT NULL OR w.due_at > now()) AND w.due_at < 'infinity' OFFSET 0)
	AND f.message_id NOT IN (SELECT r.message_id FROM jetbox.at_work r)`

// MeasureWaiting updates the gauges for messages that are waiting for their turn or for a retry. It keeps the previous values if a
// query fails.
func (m *Relay) MeasureWaiting(ctx context.Context, conn *pgx.Conn) {
	found := map[string]float64{}
	var pattern string
	var n float64
	if err := conn.QueryRow(ctx, retryingSQL, inspect.CountedAtMost).Scan(&n); err == nil {
		m.Retrying.Set(n)
	}
	rows, _ := conn.Query(ctx, waitingSQL, inspect.CountedAtMost) // ForEachRow returns the query's error
	if _, err := pgx.ForEachRow(rows, []any{&pattern, &n}, func() error { found[pattern] = n; return nil }); err != nil {
		return
	}
	m.Waiting.Reset() // a rule may have been removed
	for pattern, n := range found {
		m.Waiting.WithLabelValues(pattern).Set(n)
	}
}
