package successors

import (
	"cmp"
	"slices"
	"sync/atomic"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

// leaders adapts how many messages with waiting successors start in one transaction: few if each has many successors,
// and many if each has few.
type leaders struct{ n atomic.Int64 }

func (l *leaders) most(size int) int { return cmp.Or(int(l.n.Load()), max(1, size/10)) }

// learn adjusts the limit after n messages have prefetched came successors, out of a possible room.
func (l *leaders) learn(size, n, came, room int) {
	switch most := l.most(size); {
	case came >= room*3/4:
		l.n.Store(int64(max(1, size/25, min(n, most)/2)))
	case came < room/2 && n >= most:
		l.n.Store(int64(max(1, min(2*most, size/4))))
	}
}

// LeaveRoom splits ds so that messages with waiting successors have room to prefetch them into their transaction.
func (s *Successors) LeaveRoom(ds []*delivery.Delivery) (now, later []*delivery.Delivery) {
	return leaveRoom(ds, s.BatchSize, s.leaders.most(s.BatchSize))
}

// leaveRoom splits ds for a given batch size. The argument most limits the messages with successors per transaction.
func leaveRoom(ds []*delivery.Delivery, size, most int) (now, later []*delivery.Delivery) {
	leading := delivery.Those(ds, func(d *delivery.Delivery) bool { return d.HasSuccessors })
	free := delivery.Those(ds, func(d *delivery.Delivery) bool { return !d.HasSuccessors })
	switch {
	case len(leading) <= most && len(ds) <= max(1, size/2):
		return ds, nil
	case len(free) > 0:
		return free, leading
	}
	most = min(most, len(leading))
	return slices.Clip(leading[:most]), leading[most:] // the caller appends to both
}
