package reserve

import (
	"context"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

const (
	// lostSQL removes the entries of the batches that a stream has lost, because the relay reads their rows again.
	lostSQL = `
DELETE FROM jetbox.reserve v USING jetbox.relay_batch r
WHERE r.stream = v.stream AND r.seq > v.seq AND r.rewound_to < v.seq AND r.lost_until IS NOT NULL`
	// movedSQL re-enqueues the jobs that were reserved for another stream, if their subject has moved to this stream.
	movedSQL = `
WITH moved AS (DELETE FROM jetbox.reserve WHERE stream <> $1 AND subject ~ $2 RETURNING ids[sent + 1:]), job AS (SELECT unnest(ids) AS id FROM moved)
INSERT INTO jetbox.outbox (message_id, subject, key, headers, payload, payload_bytes, content_type, resend, turn, created_at)
SELECT message_id, subject, key, headers, payload, payload_bytes, content_type, true, turn, created_at FROM jetbox.outbox
WHERE EXISTS (TABLE job) AND id BETWEEN (SELECT min(id) FROM job) AND (SELECT max(id) FROM job) AND id IN (TABLE job) ORDER BY id`
	// stateSQL returns whether any stream has entries, whether this stream has unpublished jobs, and the number of jobs at which a queue is full.
	// Only tests set jetbox.test_queue_bound.
	stateSQL = `
SELECT EXISTS (TABLE jetbox.reserve), EXISTS (SELECT FROM jetbox.reserve WHERE stream = $1 AND sent < n),
	coalesce(nullif(current_setting('jetbox.test_queue_bound', true), '')::int, 10000)`
)

// Load returns the reserve of a stream. The caller must first check the stream for lost messages.
func Load(ctx context.Context, cfg Config) (*Reserve, error) {
	stream, all := cfg.Stream.CachedInfo().Config, &queue{}
	r := &Reserve{
		cfg: cfg, name: stream.Name, full: load{bytes: 16 << 20}, bounded: cfg.OwnBroker && keepsEveryJob(stream), queues: []*queue{all}, ahead: map[int64]bool{},
	}
	var inUse bool
	if err := cfg.DB.QueryRow(ctx, stateSQL, r.name).Scan(&inUse, &all.behind, &r.full.jobs); err != nil {
		return nil, fmt.Errorf("check for reserved jobs: %w", err)
	}
	r.unmeasured = r.full // so that the queues are measured before the first job is admitted
	if !inUse {
		return r, nil
	}
	if err := database.Exec(ctx, cfg.DB, "remove the reserved jobs of lost streams", lostSQL); err != nil {
		return nil, err
	}
	return r, database.Exec(ctx, cfg.DB, "enqueue the reserved jobs whose subjects have moved", movedSQL, r.name, cfg.Takes)
}

// keepsEveryJob reports whether a stream is a work queue that never drops a job. Other streams must receive every job,
// because NATS can only expire or discard the jobs that it holds.
func keepsEveryJob(c jetstream.StreamConfig) bool {
	return c.Retention == jetstream.WorkQueuePolicy && c.MaxAge == 0 && !streams.MayEvict(c)
}
