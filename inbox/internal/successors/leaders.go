package successors

import (
	"cmp"
	"slices"
	"sync/atomic"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

// leaders limits how many messages with others behind them begin a transaction together: few where many wait behind
// each, and many where a few do.
type leaders struct{ n atomic.Int64 }

func (l *leaders) most(size int) int { return cmp.Or(int(l.n.Load()), max(1, size/10)) }

// learn adjusts to how many messages came along behind n, where there was room for more or not.
func (l *leaders) learn(size, n, came, room int) {
	switch most := l.most(size); {
	case came >= room*3/4:
		l.n.Store(int64(max(1, size/25, min(n, most)/2)))
	case came < room/2 && n >= most:
		l.n.Store(int64(max(1, min(2*most, size/4))))
	}
}

// LeaveRoom divides ds, so that messages behind which others wait have room in their transaction for those that they
// take along.
func (s *Successors) LeaveRoom(ds []*delivery.Delivery) (now, later []*delivery.Delivery) {
	return leaveRoom(ds, s.BatchSize, s.leaders.most(s.BatchSize))
}

// leaveRoom divides a batch of size at most: most leaders begin a transaction.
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
