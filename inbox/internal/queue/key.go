package queue

import (
	"slices"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/job/wire"
)

// key serializes deliveries: those with the same key run one after another. A delivery whose key has no name can run concurrently with any other.
type key struct {
	name     string
	listener *delivery.Handler // set for the job of an event, so that one listener does not wait for another
}

// keyOf returns the key of d. If an external call holds a turn under a rule, the turn already guarantees the ordering and the limits of its
// subject, so the call waits only for other deliveries of the same message. So does a call without a key.
func keyOf(d *delivery.Delivery) key {
	switch {
	case d.Handler != nil && d.Handler.Outside && (d.HasTurn() && !d.IsWithoutRule() || d.Env.Key == ""):
		// The prefix prevents collisions with message keys, which never contain control characters.
		return key{name: "\x00" + string(d.Env.ID[:])}
	case d.Env.Headers[wire.EventIDHeader] != nil:
		return key{d.Env.Key, d.Handler}
	}
	return key{name: d.Env.Key}
}

// waitsForOwnHandler reports whether d has to wait for a job that has the same handler and key, but is in another chain. That happens if
// only one of the two came from an event. The caller must hold q.mu.
func (q *Queue) waitsForOwnHandler(d *delivery.Delivery) bool {
	if d.Env.Key == "" || d.Handler == nil {
		return false
	}
	other := keyOf(d)
	if other.listener == nil {
		other.listener = d.Handler
	} else {
		other.listener = nil
	}
	switch c := q.keys[other]; {
	case c == nil:
		return false
	case c.isRunning():
		return slices.ContainsFunc(c.running, func(o *delivery.Delivery) bool { return o.Handler == d.Handler })
	default:
		return len(c.ds) > 0 && c.ds[0].Handler == d.Handler && c.ds[0].Arrived.Before(d.Arrived)
	}
}
