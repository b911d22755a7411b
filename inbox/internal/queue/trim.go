package queue

import (
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

// Trim splits the unstarted messages of a batch into those that the batch should keep, and a surplus that other processors should
// run. There is a surplus if a handler has become much slower since the batch was formed. Messages with a key or a turn are kept, to
// preserve their order, and so are postponed messages, which NATS cannot redeliver.
func Trim(unstarted []*delivery.Delivery) (kept, surplus []*delivery.Delivery) {
	var work time.Duration
	for _, d := range unstarted {
		if work > 5*soon && d.Env.Key == "" && !d.HasTurn() && !d.Postponed && !d.Finished && !d.Blocked {
			surplus = append(surplus, d)
			continue
		}
		kept = append(kept, d)
		if d.Handler != nil && d.Handler.Speed.Of(1) >= 10*slow { // a brief overload must not cause redeliveries
			work += duration(d)
		}
	}
	return kept, surplus
}
