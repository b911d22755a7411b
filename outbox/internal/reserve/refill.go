package reserve

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

// Refill calls publish with the next reserved jobs of each queue that is at most half full. publish must also record the jobs in the
// ledger. Refill reports whether any queue with reserved jobs had room.
func (r *Reserve) Refill(ctx context.Context, publish func(context.Context, *records.Batch) error) (hadRoom bool, err error) {
	r.mu.Lock()
	err = r.measure(ctx)
	rooms := map[*queue]load{}
	for _, q := range r.queues {
		if fill := r.fill(q.undelivered); q.behind && fill <= 0.5 {
			rooms[q] = load{min(int((1-fill)*float64(r.full.jobs)), records.BatchRows), records.BatchBytes}
		} else {
			q.drained = false
		}
	}
	r.mu.Unlock()
	for q, room := range rooms {
		if err == nil {
			err = r.refill(ctx, q, room, publish)
		}
	}
	return len(rooms) > 0, err
}

func (r *Reserve) refill(ctx context.Context, q *queue, room load, publish func(context.Context, *records.Batch) error) error {
	b, drained, err := r.read(ctx, q, room)
	if err == nil && len(b.Taken) > 0 {
		err = publish(ctx, b)
	}
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range b.Rows {
		q.undelivered.add(&b.Rows[i])
	}
	for part := range b.Taken {
		q.from = max(q.from, part.Seq)
	}
	q.drained, q.behind = drained, !drained || r.unrecorded > 0
	return nil
}

const (
	// nextSQL returns a queue's entries from the oldest batches, as many batches as are needed to reach $5 unpublished jobs.
	nextSQL = `
SELECT seq, subject, size, unchecked, ids[sent + 1 : sent + $5::int] AS ids FROM (
	SELECT v.*, sum(n - sent) OVER (ORDER BY seq RANGE BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS earlier FROM (
		SELECT * FROM jetbox.reserve WHERE stream = $1 AND seq >= $2 AND sent < n AND subject ~ $3 AND subject ~ $4
		ORDER BY seq FETCH FIRST ($5::int) ROWS WITH TIES) v) v
WHERE coalesce(earlier, 0) < $5::int`
	// rowsSQL may return fewer rows than ids, because the rows of jobs that have ended may have been truncated.
	rowsSQL = `SELECT ` + records.RowColumns + ` FROM jetbox.outbox WHERE id BETWEEN $1 AND $2 AND (id IN (SELECT unnest($3::bigint[]))) IS TRUE`
)

// entry is the unpublished part of a row of jetbox.reserve.
type entry struct {
	records.Reservation
	Size      int
	Unchecked bool
	IDs       []int64
}

// read returns as many of the next jobs of q as fit into room. drained reports whether jetbox.reserve has no other jobs for q.
func (r *Reserve) read(ctx context.Context, q *queue, room load) (b *records.Batch, drained bool, err error) {
	entries, err := database.Collect[entry](ctx, r.cfg.DB, "choose reserved jobs", nextSQL, r.name, q.from, q.pattern, r.cfg.Takes, room.jobs)
	if err != nil || len(entries) == 0 {
		return &records.Batch{}, true, err
	}
	type job struct {
		*entry
		id int64
	}
	var jobs []job
	for i := range entries {
		for _, id := range entries[i].IDs {
			jobs = append(jobs, job{&entries[i], id})
		}
	}
	// Sort across subjects, because one key can have jobs on several subjects.
	slices.SortFunc(jobs, func(a, b job) int { return cmp.Or(cmp.Compare(a.Seq, b.Seq), cmp.Compare(a.id, b.id)) })
	b = &records.Batch{Taken: map[records.Reservation]int{}}
	var ids []int64
	places := map[int64]int{}
	for _, j := range jobs {
		if len(ids) == room.jobs || b.Size >= room.bytes {
			break
		}
		b.Taken[j.Reservation]++
		places[j.id] = len(ids)
		ids, b.Size, b.Unchecked = append(ids, j.id), b.Size+j.Size, b.Unchecked || j.Unchecked
	}
	rows, _ := r.cfg.DB.Query(ctx, rowsSQL, records.BinaryFormat, slices.Min(ids), slices.Max(ids), ids) // AppendRows returns the query's error
	b.Rows, err = pgx.AppendRows(make([]records.Row, 0, len(ids)), rows, func(row pgx.CollectableRow) (records.Row, error) {
		return records.Decode(row.FieldDescriptions(), row.RawValues())
	})
	if err != nil {
		return nil, false, fmt.Errorf("read reserved jobs: %w", err)
	}
	slices.SortFunc(b.Rows, func(x, y records.Row) int { return places[x.ID] - places[y.ID] })
	return b, len(ids) == len(jobs) && len(ids) < room.jobs, nil
}
