package declared

import "sync/atomic"

// Progress is the time up to which all messages of a stream have been read and recorded, in Unix microseconds by the
// database's clock. A message with a unique key gets its turn only once Progress has reached its due time. Reading a
// burst can take minutes, and the unread messages may have to be merged into it.
type Progress struct{ Until atomic.Int64 }

// Special values of Progress.
const (
	CaughtUp   = 0 // nothing is left to read, or no pipeline is running
	NothingYet = 1
)

// Found records that a poll found n messages. before is the time of the previous poll, which left nothing unread.
func (p *Progress) Found(before int64, n int) {
	if n > 0 {
		p.Until.CompareAndSwap(CaughtUp, max(before, NothingYet))
	}
}

// ReadUntil returns the time up to which the messages of all streams have been read, or CaughtUp.
func ReadUntil(list []*Stream) int64 {
	least := int64(CaughtUp)
	for _, s := range list {
		if at := s.Progress.Until.Load(); at != CaughtUp && (least == CaughtUp || at < least) {
			least = at
		}
	}
	return least
}
