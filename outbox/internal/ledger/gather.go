package ledger

import (
	"time"

	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

const (
	// RecordEvery is how long the relay collects published batches before it records them together in one ledger row. A
	// batch of at least recordRows messages is recorded immediately. If every poll had its own row, the ledger could grow
	// by seven gigabytes per day.
	RecordEvery = 50 * time.Millisecond
	recordRows  = 256
)

// Gather merges into b the batches that arrive within the given time. If a batch cannot be merged, it is returned as
// next.
func Gather(b *records.Batch, in <-chan *records.Batch, within time.Duration) (next *records.Batch) {
	late := time.NewTimer(within)
	defer late.Stop()
	for len(b.Rows) < recordRows && !b.After.Open() {
		select {
		case next, ok := <-in:
			if !ok || !b.Join(next) {
				return next
			}
		case <-late.C:
			return nil
		}
	}
	return nil
}
