package successors

import (
	"cmp"
	"slices"
	"sync/atomic"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

// leaders is an adaptive limit on the number of heads in one transaction. A head is a message that has successors
// waiting behind it. The limit is low if each head has many successors, and high if each has few.
type leaders struct{ n atomic.Int64 }

func (l *leaders) most(size int) int { return cmp.Or(int(l.n.Load()), max(1, size/10)) }

// learn adjusts the limit after a prefetch. Its arguments are the maximum batch size (size), the number of messages
// whose successors were requested (n), the number of successors that were found (came), and the number of successors
// that would have fitted into the transaction (room).
func (l *leaders) learn(size, n, came, room int) {
	switch most := l.most(size); {
	case came >= room*3/4:
		l.n.Store(int64(max(1, size/25, min(n, most)/2)))
	case came < room/2 && n >= most:
		l.n.Store(int64(max(1, min(2*most, size/4))))
	}
}

// LeaveRoom splits ds into the messages to run now and those to run later, so that the transaction has room for
// prefetched successors.
func (s *Successors) LeaveRoom(ds []*delivery.Delivery) (now, later []*delivery.Delivery) {
	return leaveRoom(ds, s.BatchSize, s.leaders.most(s.BatchSize))
}

// leaveRoom implements LeaveRoom for a given batch size. The argument "most" limits how many messages in one
// transaction may have waiting successors.
func leaveRoom(ds []*delivery.Delivery, size, most int) (now, later []*delivery.Delivery) {
	leading := delivery.Those(ds, func(d *delivery.Delivery) bool { return d.HasSuccessors })
	free := delivery.Those(ds, func(d *delivery.Delivery) bool { return !d.HasSuccessors })
	switch {
	case len(leading) <= most && len(ds) <= max(1, size/2):
		return ds, nil
	case !ds[0].HasSuccessors:
		return free, leading
	}
	most = min(most, len(leading))
	return slices.Clip(leading[:most]), append(leading[most:], free...) // Clip is needed because the caller appends to both slices
}
