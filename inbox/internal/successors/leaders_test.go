package successors

import (
	"testing"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

// Messages without a turn must stay in one batch. If the batch were split at each ordered message, they would run in
// many small transactions.
func TestLeaveRoom_KeepsMessagesWithoutATurnTogether(t *testing.T) {
	t.Parallel()
	batch := func(free, heads int) (ds []*delivery.Delivery) {
		for i := range free + heads {
			d := &delivery.Delivery{}
			if i%2 == 1 && heads > 0 || free == 0 {
				heads--
				d.HasSuccessors = true
			} else {
				free--
			}
			ds = append(ds, d)
		}
		return ds
	}
	for _, tt := range []struct{ free, heads, transactions int }{
		{free: 100, transactions: 1},
		{free: 99, heads: 1, transactions: 2},
		{free: 20, heads: 3, transactions: 1},
		{heads: 10, transactions: 1},
		{heads: 100, transactions: 10},
		{free: 50, heads: 50, transactions: 6},
	} {
		n, messages := 0, 0
		for now, later := leaveRoom(batch(tt.free, tt.heads), 100, 10); len(now) > 0; now, later = leaveRoom(later, 100, 10) {
			n, messages = n+1, messages+len(now)
		}
		if n != tt.transactions || messages != tt.free+tt.heads {
			t.Errorf("%d free and %d ordered messages: %d messages in %d transactions, want %d", tt.free, tt.heads, messages, n, tt.transactions)
		}
	}
}

func TestLeaders_LeaveRoomForThoseThatWaitBehindThem(t *testing.T) {
	t.Parallel()
	const size = 500
	for _, tt := range []struct{ behind, least, most int }{ // the field "behind" is the number of successors that are waiting behind each ordered message
		{behind: 0, least: 100, most: size / 4},
		{behind: 1, least: 100, most: size / 4},
		{behind: 9, least: 25, most: 60},
		{behind: 1000, least: size / 25, most: size / 25},
	} {
		var l leaders
		for range 20 {
			n := l.most(size)
			room := size - n
			l.learn(size, n, min(n*tt.behind, room), room)
		}
		if n := l.most(size); n < tt.least || n > tt.most {
			t.Errorf("%d begin a transaction where %d wait behind each, want %d to %d", n, tt.behind, tt.least, tt.most)
		}
	}
}
