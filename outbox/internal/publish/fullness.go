package publish

import (
	"context"
	"time"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// fullness implements the backoff for a full stream. When the stream rejects a message, the pipeline retries the
// message instead of restarting. As long as workers keep freeing space, a stream with a size limit is therefore nearly
// as fast as an unlimited stream.
type fullness struct {
	began, stored time.Time // when the batch started, and when the stream last accepted a message
	pause         time.Duration
}

const (
	leastPause = time.Millisecond
	mostPause  = 50 * time.Millisecond
	// patience is how long the stream may stay full before the pipeline stops and reports an error.
	patience = time.Second
	// mostForABatch is the longest that one batch is retried. It limits how long the reader's statement stays open.
	mostForABatch = 20 * time.Second
)

func newFullness(now time.Time) *fullness {
	return &fullness{began: now, stored: now, pause: leastPause}
}

// wait backs off and reports whether to retry. n is the number of messages that were stored before the rejection.
func (f *fullness) wait(ctx context.Context, n int) bool {
	now := time.Now()
	if n > 0 {
		f.stored, f.pause = now, leastPause
	}
	if now.Sub(f.stored) > patience || now.Sub(f.began) > mostForABatch {
		return false
	}
	f.pause = min(2*f.pause, mostPause)
	return wait.Sleep(ctx, f.pause)
}
