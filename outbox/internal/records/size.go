package records

import (
	"sync/atomic"
	"time"
)

// BatchSize adapts the number of messages per batch to what can be published in about a second. After an interruption,
// an unrecorded batch is published again, so only small batches make progress if NATS is slow and often unavailable.
type BatchSize struct{ rows atomic.Int64 }

// leastRows is the initial and minimum batch size. A batch of this size justifies a round trip even if the round trip
// takes a second.
const leastRows = 500

// Full reports whether b has reached the size limit.
func (s *BatchSize) Full(b *Batch) bool {
	return len(b.Rows) >= int(max(s.rows.Load(), leastRows)) || b.Size >= BatchBytes
}

// Learn adjusts the batch size to the time that it took to publish n messages.
func (s *BatchSize) Learn(n int, took time.Duration) {
	rows := max(s.rows.Load(), leastRows)
	switch {
	case took > 1500*time.Millisecond:
		s.rows.Store(max(min(rows, int64(n))/2, leastRows))
	case took < 400*time.Millisecond && int64(n) >= rows:
		s.rows.Store(min(2*rows, BatchRows))
	}
}
