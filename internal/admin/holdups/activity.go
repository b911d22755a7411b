package holdups

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/inspect"
	"github.com/jetboxhq/jetbox/internal/streams"
)

// Activity counts the jobs of a subject or a queue by their state.
type Activity struct {
	Subject   string     `json:"-"`
	Waiting   int64      `json:"waiting"`
	Running   int64      `json:"running"`
	Retrying  int64      `json:"retrying"`
	Dead      int64      `json:"dead"`
	PerSecond float64    `json:"done_per_second"`
	Oldest    *time.Time `json:"-"` // when the oldest unfinished job was enqueued; nil if none was found
	Lingering bool       `json:"-"` // an unfinished job has been in a stream for several seconds
}

// Jobs returns the totals of f.Activity.
func (f Facts) Jobs() (total Activity) {
	for _, a := range f.Activity {
		total.Add(a)
	}
	return total
}

// JobsOf returns the totals of f.Activity for the subjects of a stream.
func (f Facts) JobsOf(s Stream) (total Activity) {
	for _, a := range f.Activity {
		if streams.AnyCovers(s.Subjects, a.Subject) {
			total.Add(a)
		}
	}
	return total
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
)

// activitySQL counts jobs by subject. Scanning the whole outbox would take too long, so it examines only the newest rows, and the rows
// just after each consumer's position, where that consumer's oldest jobs are. If these samples do not cover all unfinished jobs, the
// remaining counts come from NATS and from the relay's backlog. There may be too many held jobs for jetbox.states, so they are counted per table.
//
// In the row with an empty subject, the column "sampled" is zero if the samples are complete.
const activitySQL = `
WITH start AS MATERIALIZED (
	SELECT coalesce((SELECT b.last_id FROM jetbox.relay_batch b WHERE b.stream = c.stream AND b.stream_seq <= c.floor AND b.last_id IS NOT NULL ORDER BY b.seq DESC LIMIT 1),
		(SELECT b.first_id - 1 FROM jetbox.relay_batch b WHERE b.stream = c.stream AND b.first_id IS NOT NULL ORDER BY b.seq LIMIT 1), 0) AS id
	FROM unnest(@streams::text[], @floors::bigint[]) AS c (stream, floor)
	UNION SELECT last_value - @sample FROM jetbox.outbox_id_seq
), examined AS MATERIALIZED (
	SELECT DISTINCT o.* FROM start s CROSS JOIN LATERAL (SELECT id, message_id, subject FROM jetbox.outbox WHERE id > s.id AND id <= s.id + @sample OFFSET 0) o
), sample AS MATERIALIZED (
	SELECT s.* FROM (
		SELECT array_agg(DISTINCT o.message_id) AS ids, coalesce(min(o.id), (SELECT min(id) FROM start)) AS from_id FROM (
			SELECT id, message_id FROM examined
			UNION ALL (SELECT NULL, message_id FROM jetbox.held_job WHERE place = 'stream' LIMIT @sample)) o
		WHERE NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = o.message_id AND i.day = jetbox.inbox_day(o.message_id) OFFSET 0)
	) found, jetbox.states(found.ids, found.from_id) s
	WHERE s.place IN ('outbox', 'stream') AND s.state <> 'published'
), held AS MATERIALIZED (
	SELECT h.* FROM unnest('{batch,waiting,postponed,awaited,stream,dead_letter}'::text[]) AS p (place) CROSS JOIN LATERAL (
		SELECT message_id, subject, place, enqueued_at FROM jetbox.held_job h WHERE h.place = p.place LIMIT @most) h
	WHERE h.place <> 'stream' OR NOT EXISTS ( -- a cancelled job keeps its turn for a while
		SELECT FROM jetbox.inbox i WHERE i.message_id = h.message_id AND i.day = jetbox.inbox_day(h.message_id) OFFSET 0)
), retrying AS (
	SELECT message_id, subject FROM held
	WHERE place NOT IN ('awaited', 'dead_letter') AND (message_id IN (SELECT unnest(ARRAY (SELECT message_id FROM jetbox.failure LIMIT @most)))) IS TRUE
	UNION SELECT id, subject FROM sample WHERE state = 'retrying'
	EXCEPT SELECT message_id, subject FROM jetbox.at_work
	EXCEPT SELECT message_id, subject FROM held WHERE place = 'awaited'
), running AS (
	SELECT subject, max(n) AS n FROM (
		SELECT subject, count(DISTINCT message_id) FROM jetbox.at_work GROUP BY subject
		UNION ALL
		SELECT c.key, sum(c.value::bigint) FROM jetbox.running_count r, jsonb_each_text(r.by_subject) c WHERE r.expires_at > now() GROUP BY c.key
	) AS r (subject, n) GROUP BY subject
)
SELECT subject, sum(sampled)::bigint AS sampled, sum(held)::bigint AS held, sum(running)::bigint AS running, sum(retrying)::bigint AS retrying,
	sum(dead)::bigint AS dead, min(oldest) AS oldest, sum(cancelled)::bigint AS cancelled, sum(unpublished)::bigint AS unpublished,
	coalesce(subject IN (SELECT s.subject FROM sample s WHERE s.place = 'stream' AND s.since < now() - interval '3 seconds'), false) AS lingering,
	coalesce(subject IN (SELECT s.subject FROM sample s WHERE s.state = 'retrying'
		AND NOT EXISTS (SELECT FROM jetbox.failed_attempt f WHERE f.message_id = s.id AND f.retry_at > now() OFFSET 0)), false) AS retry_is_due
FROM (
	SELECT subject, count(*), 0, 0, 0, 0, min(since), 0, count(*) FILTER (WHERE place = 'outbox') FROM sample GROUP BY subject
	UNION ALL SELECT subject, 0, count(*) FILTER (WHERE place <> 'stream'), count(*) FILTER (WHERE place = 'awaited'), 0, 0, min(enqueued_at), 0, 0
		FROM held WHERE place <> 'dead_letter' GROUP BY subject
	UNION ALL SELECT subject, 0, 0, n, 0, 0, NULL, 0, 0 FROM running
	UNION ALL SELECT subject, 0, 0, 0, count(*), 0, NULL, 0, 0 FROM retrying GROUP BY subject
	UNION ALL SELECT subject, 0, 0, 0, 0, count(*), NULL, 0, 0 FROM held WHERE place = 'dead_letter' GROUP BY subject
	UNION ALL SELECT '', count(*), 0, 0, 0, 0, NULL, 0, 0 FROM start WHERE id < (SELECT last_value - 2 * @sample FROM jetbox.outbox_id_seq)
	UNION ALL SELECT subject, 0, 0, 0, 0, 0, NULL, count(*), 0 FROM examined o WHERE EXISTS (
		SELECT FROM jetbox.inbox i WHERE i.message_id = o.message_id AND i.day = jetbox.inbox_day(o.message_id) AND i.cancelled OFFSET 0) GROUP BY subject
) AS c (subject, sampled, held, running, retrying, dead, oldest, cancelled, unpublished)
GROUP BY subject`

// subjectCounts is a row of activitySQL.
type subjectCounts struct {
	Subject                 string
	Sampled                 int64 // unfinished jobs in the examined parts of the outbox that are not held
	Unpublished             int64 // the part of Sampled that the relay has not published yet
	Cancelled               int64 // cancelled jobs in the examined parts of the outbox
	Held                    int64 // unfinished jobs that are in Postgres and not in a stream
	Lingering               bool  // see Activity.Lingering
	RetryIsDue              bool  // a job in Retrying may have started too recently to be listed as running
	Running, Retrying, Dead int64
	Oldest                  *time.Time
}

// ReadActivity sets f.Activity. With a large backlog, its figures are estimates, because they combine samples from Postgres and NATS.
func (f *Facts) ReadActivity(ctx context.Context, conn *pgx.Conn) error {
	counts, err := countJobs(ctx, conn, *f)
	if err != nil {
		return err
	}
	rates, err := ratesBySubject(ctx, conn)
	if err != nil {
		return err
	}
	inStreams := map[string]int64{}
	for _, s := range f.Streams {
		// NATS also counts cancelled jobs and obsolete copies, so the samples are preferred if they are complete or the workers are idle.
		idle := len(s.Consumers) > 0 && s.Waiting() == 0 && len(s.Untaken)+len(f.Busy) == 0
		for subject, n := range s.BySubject {
			if counts[""].Sampled > 0 && (!idle || counts[subject] != nil && counts[subject].Lingering) {
				inStreams[subject] += n
				counts[subject] = cmp.Or(counts[subject], &subjectCounts{})
			}
		}
	}
	delete(counts, "")
	for subject := range rates {
		counts[subject] = cmp.Or(counts[subject], &subjectCounts{})
	}
	scale := f.unpublishedPerSampled(counts)
	f.Activity = []Activity{}
	for subject, c := range counts {
		if c.Cancelled > 0 { // assume that the stream has the same share of cancelled jobs as the sample
			inStreams[subject] = inStreams[subject] * c.Sampled / (c.Sampled + c.Cancelled)
		}
		unpublished := int64(math.Round(scale * float64(c.Unpublished)))
		notRetrying := max(0, c.Held+unpublished+max(c.Sampled-c.Unpublished, inStreams[subject])-c.Retrying)
		if c.RetryIsDue {
			started := min(max(0, c.Running-notRetrying), c.Retrying)
			notRetrying, c.Retrying = notRetrying+started, c.Retrying-started
		}
		running := min(c.Running, notRetrying) // the workers' counts may be a few seconds old
		f.Activity = append(f.Activity, Activity{
			Subject: subject, Waiting: notRetrying - running, Running: running, Retrying: c.Retrying, Dead: c.Dead, PerSecond: rates[subject], Oldest: c.Oldest,
			Lingering: c.Lingering,
		})
	}
	slices.SortFunc(f.Activity, func(a, b Activity) int { return strings.Compare(a.Subject, b.Subject) })
	return nil
}

// unpublishedPerSampled returns the factor that scales the number of unpublished jobs in the samples up to the whole backlog.
func (f Facts) unpublishedPerSampled(counts map[string]*subjectCounts) float64 {
	var sampled int64
	for _, c := range counts {
		sampled += c.Unpublished + c.Cancelled
	}
	if sampled < sampleRows/2 { // if the backlog were larger than the samples, it would fill most of them
		return 1
	}
	return max(1, float64(f.Outbox.Pending)/float64(sampled))
}

func countJobs(ctx context.Context, conn *pgx.Conn, f Facts) (map[string]*subjectCounts, error) {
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
	recent, err := inspect.ReadRecent(ctx, conn, now.Add(-time.Hour), sampleRows)
	period := paceOver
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
