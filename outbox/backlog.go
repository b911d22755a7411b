package outbox

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/tables/history"
)

// backlogSQL returns the backlog in Postgres by subject, and the handlers in the order in which workers match them.
const backlogSQL = `
SELECT (SELECT coalesce(jsonb_object_agg(subject, jobs), '{}') FROM jetbox.backlog_in_postgres(500000)),
	ARRAY (SELECT h FROM jetbox.worker_handlers, unnest(known) WITH ORDINALITY AS k (h, n) GROUP BY h ORDER BY min(n), h)`

// backlogSampler records the backlog of each handler in the history. This is the leader's task, because a backlog matters
// most when no worker is running.
type backlogSampler struct {
	*upkeep
	minute  time.Time // the minute of the last sample
	drained bool      // the last sample was zero, and the relay has been idle since then
}

// sample takes one sample per minute, unless the backlog is known to be empty.
func (b *backlogSampler) sample(ctx context.Context) error {
	minute, idle := time.Now().Truncate(time.Minute), b.atRest()
	if b.drained = b.drained && idle; b.drained || minute.Equal(b.minute) {
		return nil
	}
	b.minute = minute
	bySubject, handlers, err := b.count(ctx)
	if b.drained = err == nil && idle && len(bySubject) == 0; err != nil || len(bySubject) == 0 {
		return err
	}
	counts := map[string]*history.Counts{history.All: {At: minute}}
	for subject, jobs := range bySubject {
		counts[history.All].Backlog += jobs
		if i := slices.IndexFunc(handlers, func(h string) bool { return wildcard.Covers(h, subject) }); i >= 0 {
			if counts[handlers[i]] == nil {
				counts[handlers[i]] = &history.Counts{At: minute, Handler: handlers[i]}
			}
			counts[handlers[i]].Backlog += jobs
		}
	}
	return history.Record(ctx, b.conn, slices.Collect(maps.Values(counts)))
}

// count returns the number of jobs of each subject in Postgres and in the work queues. Other streams keep finished messages too.
func (b *backlogSampler) count(ctx context.Context) (bySubject map[string]int64, handlers []string, err error) {
	if err := b.conn.QueryRow(ctx, backlogSQL).Scan(&bySubject, &handlers); err != nil {
		return nil, nil, fmt.Errorf("count the jobs in Postgres: %w", err)
	}
	for _, s := range b.streams {
		if s.Config.Retention != jetstream.WorkQueuePolicy {
			continue
		}
		stream, err := b.js.Stream(ctx, s.Config.Name)
		if err != nil {
			return nil, nil, fmt.Errorf("look up stream %s: %w", s.Config.Name, err)
		}
		info, err := stream.Info(ctx, jetstream.WithSubjectFilter(">"))
		if err != nil {
			return nil, nil, fmt.Errorf("count the jobs in stream %s: %w", s.Config.Name, err)
		}
		for subject, n := range info.State.Subjects {
			bySubject[subject] += int64(n)
		}
	}
	return bySubject, handlers, nil
}
