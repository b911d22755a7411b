package queue

import "github.com/jetboxhq/jetbox/inbox/internal/delivery"

// share divides a queue's slots between retries and first attempts. While both are waiting, the next free slot goes to the kind that
// occupies fewer slots. If they occupy the same number, they alternate.
type share struct {
	retriesMayWait bool // if false, the line has no retry, and need not be searched for one
	lead           int  // how many more slots are occupied by retries than by first attempts
	lastWasRetry   bool
}

func (s *share) favorsRetries() bool {
	return s.retriesMayWait && (s.lead < 0 || s.lead == 0 && !s.lastWasRetry)
}

// add counts a batch that begins with d as occupying n more slots.
func (s *share) add(d *delivery.Delivery, n int) {
	if !d.IsRetry {
		n = -n
	}
	s.lead += n
}

// Vacate is called with the first delivery of a batch when its processor is free again. That can be before the batch is finished.
func (q *Queue) Vacate(first *delivery.Delivery) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.share.add(first, -1)
}

// admit moves the message that starts next to the front of the line, and reports whether any message can start.
func (q *Queue) admit() bool {
	s := &q.share
	retry := s.favorsRetries()
	if !q.admitFirst(retry) {
		if retry = !retry; retry && !s.retriesMayWait || !q.admitFirst(retry) {
			return false
		}
	}
	s.lastWasRetry = retry
	s.add(q.line[0].ds[0], 1)
	return true
}
