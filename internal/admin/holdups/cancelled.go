package holdups

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// cancelledSQL estimates how many of the outbox rows after @from belong to unfinished jobs, for each subject that has cancelled jobs among
// them. It looks up about @sample rows of each subject in the inbox. It reads no rows unless a job has been cancelled since
// the first of those rows was enqueued.
const cancelledSQL = `
WITH job AS MATERIALIZED (
	SELECT id, message_id, subject FROM jetbox.outbox WHERE id > @from AND EXISTS (
		SELECT FROM jetbox.operator_action a WHERE a.action = 'cancel'
			AND a.at >= coalesce((SELECT min(created_at) FROM jetbox.outbox WHERE id > @from AND id <= @from + @sample), '-infinity'))
	LIMIT @most
), total AS MATERIALIZED (
	SELECT subject, count(*) AS jobs FROM job GROUP BY subject
)
SELECT j.subject, t.jobs * count(*) FILTER (WHERE i.cancelled IS NULL) / count(*) AS unfinished, t.jobs * count(*) FILTER (WHERE i.cancelled) / count(*) AS cancelled,
	(SELECT sum(jobs) < @most FROM total) AS complete
FROM (SELECT j.* FROM job j JOIN total t USING (subject) WHERE hashint8(j.id) % (1 + t.jobs / @sample) = 0 OFFSET 0) j JOIN total t USING (subject)
LEFT JOIN LATERAL (
	SELECT i.cancelled IS TRUE AS cancelled FROM jetbox.inbox i WHERE i.message_id = j.message_id AND i.day = jetbox.inbox_day(j.message_id) LIMIT 1) i ON true
GROUP BY j.subject, t.jobs HAVING bool_or(i.cancelled)`

// discountCancelled lowers the counts in inStreams, because NATS and the reserve keep a cancelled job until a worker has skipped it.
func discountCancelled(ctx context.Context, conn *pgx.Conn, counts map[string]*subjectCounts, inStreams map[string]int64) error {
	if len(inStreams) == 0 {
		return nil
	}
	type estimate struct {
		Subject               string
		Unfinished, Cancelled int64
		Complete              bool // all rows of the backlog were counted
	}
	estimates := map[string]estimate{}
	for subject, c := range counts { // fall back to the samples for subjects that cancelledSQL does not return
		estimates[subject] = estimate{Unfinished: c.Sampled, Cancelled: c.Cancelled}
	}
	err := database.ReadByIndex(ctx, conn, func(tx pgx.Tx) error {
		rows, err := database.Collect[estimate](ctx, tx, "count the cancelled jobs in the backlog", cancelledSQL,
			pgx.StrictNamedArgs{"from": counts[""].FromID, "sample": sampleRows / 2, "most": countedRows})
		for _, e := range rows {
			estimates[e.Subject] = e
		}
		return err
	})
	for subject, e := range estimates {
		if e.Complete {
			inStreams[subject] = min(inStreams[subject], e.Unfinished)
		} else if e.Cancelled > 0 {
			inStreams[subject] = inStreams[subject] * e.Unfinished / (e.Unfinished + e.Cancelled)
		}
	}
	return err
}
