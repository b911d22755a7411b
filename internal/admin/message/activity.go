package message

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/database"
)

// Activity counts the jobs of a subject or a queue by status, using the statuses that package jobfilter defines.
type Activity struct {
	Subject                          string
	Waiting, Running, Retrying, Dead int64
	PerSecond                        float64    // finished jobs per second
	Oldest                           *time.Time // when the oldest unfinished job was enqueued; nil if none was found
}

// Add adds the jobs of b to a.
func (a *Activity) Add(b Activity) {
	a.Waiting, a.Running, a.Retrying, a.Dead = a.Waiting+b.Waiting, a.Running+b.Running, a.Retrying+b.Retrying, a.Dead+b.Dead
	a.PerSecond += b.PerSecond
	if b.Oldest != nil && (a.Oldest == nil || b.Oldest.Before(*a.Oldest)) {
		a.Oldest = b.Oldest
	}
}

const (
	sampleRows  = 2000    // the number of rows in each sample of the outbox
	countedRows = 500_000 // the maximum number of rows that are counted in each of the other tables
	rateOver    = 10 * time.Second
)

// activitySQL counts jobs by subject. Scanning the whole outbox would take too long, so it examines only the newest rows, and the rows
// just after each consumer's position, where that consumer's oldest jobs are. NATS counts the rest.
const activitySQL = `
WITH start AS MATERIALIZED (
	SELECT coalesce((SELECT b.last_id FROM jetbox.relay_batch b WHERE b.stream = c.stream AND b.stream_seq <= c.floor AND b.last_id IS NOT NULL ORDER BY b.seq DESC LIMIT 1),
		(SELECT b.first_id - 1 FROM jetbox.relay_batch b WHERE b.stream = c.stream AND b.first_id IS NOT NULL ORDER BY b.seq LIMIT 1)) AS id
	FROM unnest(@streams::text[], @floors::bigint[]) AS c (stream, floor)
	UNION SELECT last_value - @sample FROM jetbox.outbox_id_seq
), sample AS MATERIALIZED (
	SELECT DISTINCT ON (message_id) o.* FROM start s CROSS JOIN LATERAL (
		SELECT outbox_id, message_id, subject, enqueued_at FROM jetbox.outbox_job WHERE outbox_id > s.id AND outbox_id <= s.id + @sample OFFSET 0) o
	WHERE NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = o.message_id AND i.day = jetbox.inbox_day(o.message_id) OFFSET 0)
		AND NOT EXISTS (SELECT FROM jetbox.dead_letter d WHERE d.message_id = o.message_id OFFSET 0) ORDER BY message_id, outbox_id
), held AS MATERIALIZED (
	(SELECT message_id, subject, arrived_at AS at, turn_at IS NULL AS counts FROM jetbox.waiting WHERE due_at IS DISTINCT FROM 'infinity' LIMIT @most)
	UNION ALL (SELECT message_id, subject, stored_at, true FROM jetbox.postponed LIMIT @most)
	UNION ALL (SELECT message_id, subject, since, true FROM jetbox.awaited WHERE NOT early LIMIT @most)
), running AS MATERIALIZED (
	SELECT message_id, subject FROM jetbox.at_work UNION (SELECT message_id, subject FROM jetbox.awaited WHERE NOT early LIMIT @most)
), retrying AS (
	SELECT message_id, subject FROM (SELECT message_id, subject FROM held UNION ALL SELECT message_id, subject FROM sample) o
	WHERE message_id IN (SELECT message_id FROM jetbox.failed_attempt LIMIT @most) IS TRUE
	EXCEPT TABLE running
)
SELECT subject, sum(sampled)::bigint AS sampled, sum(held)::bigint AS held, sum(running)::bigint AS running, sum(retrying)::bigint AS retrying,
	sum(dead)::bigint AS dead, min(oldest) AS oldest
FROM (
	SELECT subject, count(*), 0, 0, 0, 0, min(enqueued_at) FROM sample GROUP BY subject
	UNION ALL SELECT subject, 0, count(*) FILTER (WHERE counts), 0, 0, 0, min(at) FROM held GROUP BY subject
	UNION ALL SELECT subject, 0, 0, count(*), 0, 0, NULL FROM running GROUP BY subject
	UNION ALL SELECT subject, 0, 0, 0, count(*), 0, NULL FROM retrying GROUP BY subject
	UNION ALL SELECT subject, 0, 0, 0, 0, count(*), NULL FROM (SELECT subject FROM jetbox.dead_letter LIMIT @most) d GROUP BY subject
) AS c (subject, sampled, held, running, retrying, dead, oldest)
GROUP BY subject`

// subjectCounts is a row of activitySQL.
type subjectCounts struct {
	Subject                 string
	Sampled                 int64 // unfinished jobs in the examined parts of the outbox
	Held                    int64 // unfinished jobs that are in Postgres and not in a stream
	Running, Retrying, Dead int64
	Oldest                  *time.Time
}

// ReadActivity returns the activity of each subject that has unfinished jobs or dead letters, or has finished a job recently. The
// result is sorted by subject. The figures are estimates, because they combine samples from Postgres and NATS.
func ReadActivity(ctx context.Context, conn *pgx.Conn, f holdups.Facts) ([]Activity, error) {
	counts, err := countBySubject(ctx, conn, f)
	if err != nil {
		return nil, err
	}
	rates, err := ratesBySubject(ctx, conn)
	if err != nil {
		return nil, err
	}
	inStreams := map[string]int64{}
	for _, s := range f.Streams {
		for subject, n := range s.BySubject {
			inStreams[subject] += n
			counts[subject] = cmp.Or(counts[subject], &subjectCounts{})
		}
	}
	for subject := range rates {
		counts[subject] = cmp.Or(counts[subject], &subjectCounts{})
	}
	var list []Activity
	for subject, c := range counts {
		unfinished := max(c.Sampled, c.Held+inStreams[subject])
		list = append(list, Activity{
			Subject: subject, Waiting: max(0, unfinished-c.Running-c.Retrying), Running: c.Running, Retrying: c.Retrying, Dead: c.Dead,
			PerSecond: rates[subject], Oldest: c.Oldest,
		})
	}
	slices.SortFunc(list, func(a, b Activity) int { return strings.Compare(a.Subject, b.Subject) })
	return list, nil
}

func countBySubject(ctx context.Context, conn *pgx.Conn, f holdups.Facts) (map[string]*subjectCounts, error) {
	var streams []string
	var floors []int64
	for _, s := range f.Streams {
		if len(s.BySubject) > 0 {
			streams, floors = append(streams, s.Name), append(floors, s.Floor)
		}
		for _, c := range s.Consumers {
			if c.Waiting+c.InHand > 0 {
				streams, floors = append(streams, s.Name), append(floors, max(c.Floor, s.Floor))
			}
		}
	}
	counts := map[string]*subjectCounts{}
	return counts, database.ReadByIndex(ctx, conn, func(tx pgx.Tx) error {
		rows, err := database.Collect[subjectCounts](ctx, tx, "count jobs by subject", activitySQL,
			pgx.StrictNamedArgs{"streams": streams, "floors": floors, "sample": sampleRows, "most": countedRows})
		for _, r := range rows {
			counts[r.Subject] = &r
		}
		return err
	})
}

// ratesBySubject returns the recent throughput of each subject that has finished a job in the last hour.
func ratesBySubject(ctx context.Context, conn *pgx.Conn) (map[string]float64, error) {
	now, err := database.Clock(ctx, conn)
	if err != nil {
		return nil, err
	}
	recent, err := inbox.ReadRecent(ctx, conn, now.Add(-time.Hour), sampleRows)
	period := rateOver
	if len(recent) == sampleRows {
		period = max(time.Millisecond, min(period, now.Sub(recent[sampleRows-1].ProcessedAt)))
	}
	rates := map[string]float64{}
	for _, r := range recent {
		rates[r.Subject] += 0
		if !r.Cancelled && now.Sub(r.ProcessedAt) <= period {
			rates[r.Subject] += 1 / period.Seconds()
		}
	}
	return rates, err
}
