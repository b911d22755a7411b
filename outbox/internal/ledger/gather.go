package ledger

import (
	"time"

	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

const (
	// RecordEvery is how long published batches wait in order to be recorded together. A batch of at least recordRows
	// messages is recorded immediately. One ledger row per poll could add up to seven gigabytes per day.
	RecordEvery = 50 * time.Millisecond
	recordRows  = 256

	// RowsAtMost is the maximum number of messages that one ledger row covers.
	RowsAtMost = records.BatchRows + recordRows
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
