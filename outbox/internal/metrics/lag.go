package metrics

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// CountedAtMost limits the rows that a count reads, so that it stays cheap however large the backlog or the history is.
const CountedAtMost = 100_000

// UnsentSQL uses the xid index to find the pending outbox rows. A row is pending if the newest ledger row of its stream
// does not cover it. While a backlog is being read, the number of pending rows is estimated from the range of ids that
// is still unread.
const UnsentSQL = `
WITH position AS (
	SELECT takes, coalesce(prev_snap, snap, '1:1:') AS snap, pos_id FROM jetbox.relay_position
	UNION ALL
	SELECT '', '1:1:', NULL WHERE NOT EXISTS (SELECT FROM jetbox.relay_stream)
), since AS (
	SELECT takes, pg_snapshot_xmax(snap) AS xmax, ARRAY (SELECT pg_snapshot_xip(snap)) AS xip FROM position WHERE pos_id IS NULL
), fresh AS (
	SELECT f.created_at FROM since s, LATERAL (
		(SELECT created_at FROM jetbox.outbox WHERE xid >= s.xmax AND (s.takes = '' OR subject ~ s.takes) LIMIT @cap)
		UNION ALL
		(SELECT created_at FROM jetbox.outbox WHERE xid = ANY (s.xip) AND (s.takes = '' OR subject ~ s.takes) LIMIT @cap)) f
), backlog AS (
	SELECT (SELECT last_value FROM jetbox.outbox_id_seq) - pos_id AS n,
		(SELECT created_at FROM jetbox.outbox WHERE id > p.pos_id AND id <= p.pos_id + 20000 ORDER BY id LIMIT 1) AS oldest
	FROM position p WHERE pos_id IS NOT NULL
), pending AS (
	SELECT sum(n)::bigint AS n, min(oldest) AS oldest, true AS estimated FROM backlog HAVING count(*) > 0
	UNION ALL
	SELECT count(*), min(created_at), count(*) >= @cap FROM fresh
), lag AS (
	SELECT n, estimated, oldest, coalesce(clock_timestamp() - oldest, '0') AS age
	FROM pending ORDER BY n DESC LIMIT 1
), newest AS (
	SELECT b.n, b.published_at FROM jetbox.relay_stream s, LATERAL (
		SELECT n, published_at FROM jetbox.relay_batch WHERE stream = s.name ORDER BY seq DESC LIMIT @cap) b
)`

// Ask runs sql with the limit CountedAtMost, and scans its single row into dest.
func Ask(ctx context.Context, db *pgx.Conn, sql string, dest ...any) error {
	return database.ReadSnapshot(ctx, db, func(tx pgx.Tx) error {
		return tx.QueryRow(ctx, sql, pgx.StrictNamedArgs{"cap": CountedAtMost}).Scan(dest...)
	})
}

// MeasureLag updates the gauges for pending messages. It queries the database only if pending is true, and keeps the
// previous values if the query fails.
func (m *Relay) MeasureLag(ctx context.Context, conn *pgx.Conn, pending bool) {
	var n float64
	var age time.Duration
	if pending && Ask(ctx, conn, UnsentSQL+`SELECT n, age FROM lag`, &n, &age) != nil {
		return
	}
	m.pending.Set(n)
	m.oldest.Set(age.Seconds())
}

// waitingSQL counts the waiting messages of each rule. Messages that have a unique key but no rule are counted under the
// empty pattern.
const waitingSQL = `
SELECT s.pattern, (SELECT count(*) FROM (
	SELECT FROM jetbox.live_waiting w WHERE w.pattern = s.pattern AND w.turn_at IS NULL AND coalesce(w.due_at, '-infinity') <= now() LIMIT $1) w)
FROM (SELECT pattern FROM jetbox.subject UNION ALL SELECT '') s`

// MeasureWaiting updates the gauge for messages that are waiting for their turn. It keeps the previous values if the
// query fails.
func (m *Relay) MeasureWaiting(ctx context.Context, conn *pgx.Conn) {
	found := map[string]float64{}
	var pattern string
	var n float64
	rows, _ := conn.Query(ctx, waitingSQL, CountedAtMost) // ForEachRow returns the query's error
	if _, err := pgx.ForEachRow(rows, []any{&pattern, &n}, func() error { found[pattern] = n; return nil }); err != nil {
		return
	}
	m.Waiting.Reset() // a rule may have been removed
	for pattern, n := range found {
		m.Waiting.WithLabelValues(pattern).Set(n)
	}
}
