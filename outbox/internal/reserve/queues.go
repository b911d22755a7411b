package reserve

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

// load is an amount of jobs.
type load struct{ jobs, bytes int }

func (l *load) add(row *records.Row) { l.jobs, l.bytes = l.jobs+1, l.bytes+row.Size() }

// fill returns l as a share of a full queue.
func (r *Reserve) fill(l load) float64 {
	if !r.bounded {
		return 0
	}
	return max(float64(l.jobs)/float64(r.full.jobs), float64(l.bytes)/float64(r.full.bytes))
}

// queue is a consumer of the stream. The subjects without a consumer form one more queue, which comes last and has no filters.
type queue struct {
	filters []string
	pattern string // a regular expression for its subjects

	undelivered load // the last measurement, plus the jobs that have been admitted since
	window      load // the jobs that have been admitted from the open window

	behind  bool  // it may have reserved jobs
	drained bool  // the last refill published all of its jobs in jetbox.reserve
	from    int64 // it has no unpublished jobs in the batches before this one
}

func (r *Reserve) queueOf(subject string) *queue {
	return r.queues[slices.IndexFunc(r.queues, func(q *queue) bool { return streams.FiltersTake(q.filters, subject) })]
}

// measure asks NATS for the queues and their undelivered jobs. The reserve stores subjects and not queues, so its jobs follow a handler
// that moves to another queue.
func (r *Reserve) measure(ctx context.Context) error {
	if !r.bounded {
		return nil
	}
	info, err := r.cfg.Stream.Info(ctx)
	if err != nil {
		return fmt.Errorf("measure the stream: %w", err)
	}
	all, behind := load{int(info.State.Msgs), int(info.State.Bytes)}, r.isBehind()
	var queues []*queue
	add := func(filters []string, pattern string, jobs int) {
		q := &queue{filters: filters, pattern: pattern, behind: behind} // a new set of subjects may include reserved ones
		if i := slices.IndexFunc(r.queues, func(q *queue) bool { return q.pattern == pattern }); i >= 0 {
			q = r.queues[i]
		}
		sample := q.undelivered // NATS reports bytes only for the whole stream
		if sample.jobs == 0 {
			sample = all
		}
		q.undelivered = load{jobs, min(jobs*(sample.bytes/max(sample.jobs, 1)), all.bytes)}
		queues = append(queues, q)
	}
	var taken []string
	rest, consumers := all.jobs, r.cfg.Stream.ListConsumers(ctx)
	for c := range consumers.Info() {
		filters := streams.Filters(c.Config)
		if len(filters) == 0 {
			filters = []string{">"}
		}
		add(filters, streams.Pattern(filters), int(c.NumPending))
		taken, rest = append(taken, filters...), rest-int(c.NumPending)-c.NumAckPending
	}
	if err := consumers.Err(); err != nil {
		// The server of a Go program may forbid this request, which then times out. Its queues have no bound.
		if r.bounded = !errors.Is(r.cfg.NC.LastError(), nats.ErrPermissionViolation); !r.bounded {
			return nil
		}
		return fmt.Errorf("measure the queues: %w", err)
	}
	slices.Sort(taken)
	add(nil, "^(?!"+streams.Pattern(taken)+")", max(rest, 0))
	r.queues, r.unmeasured = queues, load{}
	return nil
}
