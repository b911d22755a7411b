package api

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// readQueue limits how many requests read a job's status concurrently, and queues the remaining requests in order of arrival.
//
// When many jobs finish together, all of their waiting clients need a read at the same moment. If these reads queued for the
// connection pool, they would delay every other request, and the last reads would time out even though Postgres is responding.
// In a readQueue, a request times out only if no read at all succeeds during a whole timeout period.
type readQueue struct {
	slots     chan struct{}
	timeout   time.Duration
	succeeded atomic.Int64 // the number of successful reads
}

func newReadQueue(concurrency int, timeout time.Duration) *readQueue {
	return &readQueue{slots: make(chan struct{}, concurrency), timeout: timeout}
}

// do waits for a slot, and then calls read with a fresh timeout.
func (q *readQueue) do(ctx context.Context, read func(context.Context) error) error {
	if err := q.acquire(ctx); err != nil {
		return err
	}
	defer func() { <-q.slots }()
	ctx, cancel := context.WithTimeoutCause(ctx, q.timeout, errTooLong)
	defer cancel()
	err := read(ctx)
	if err == nil {
		q.succeeded.Add(1)
	}
	return err
}

func (q *readQueue) acquire(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	// The progress check runs in its own goroutine, because leaving the select below to check would cost the request its
	// position in the queue.
	go func(before int64) {
		for wait.Sleep(ctx, q.timeout) && q.succeeded.Load() > before {
			before = q.succeeded.Load()
		}
		cancel(errTooLong)
	}(q.succeeded.Load())
	select {
	case q.slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
