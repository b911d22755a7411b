package declared

import "sync/atomic"

// Progress is the time up to which all messages of a stream have been read and recorded, in Unix microseconds by the
// database's clock. A message with a unique key does not get its turn until Progress has reached the message's due
// time. The reason is that reading a burst of messages can take minutes, and unread messages with the same unique key
// may still have to be merged into the waiting message.
type Progress struct{ Until atomic.Int64 }

// Special values of Progress.
const (
	CaughtUp   = 0 // nothing is left to read, or no pipeline is running
	NothingYet = 1
)

// Found records that a poll found n messages. If the stream was caught up and n is positive, its progress is set to the
// argument "before", which is the time of the previous poll.
func (p *Progress) Found(before int64, n int) {
	if n > 0 {
		p.Until.CompareAndSwap(CaughtUp, max(before, NothingYet))
	}
}

// ReadUntil returns the time up to which the messages of all streams have been read, or CaughtUp. It ignores full streams, which
// may stay behind for hours. A unique message of such a stream can therefore run before its unread duplicates have been merged into it.
func ReadUntil(list []*Stream) int64 {
	least := int64(CaughtUp)
	for _, s := range list {
		if at := s.Progress.Until.Load(); at != CaughtUp && !s.Full.Load() && (least == CaughtUp || at < least) {
			least = at
		}
	}
	return least
}
