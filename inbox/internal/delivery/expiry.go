package delivery

import (
	"time"

	"github.com/jetboxhq/jetbox/internal/job/wire"
)

// ExpiresAt returns the message's expiry time. It is zero if the message has none, or if another publisher has sent an invalid one.
func (m *Message) ExpiresAt() time.Time {
	if text := m.Env.Headers.Get(wire.ExpiresAtHeader); text != "" {
		if at, err := time.Parse(time.RFC3339, text); err == nil {
			return at
		}
	}
	return time.Time{}
}

// isLate reports whether the message's expiry time has passed, by this worker's clock.
func (m *Message) isLate() bool {
	at := m.ExpiresAt()
	return !at.IsZero() && time.Until(at) <= 0
}

// ExpireIfLate finishes d without calling the handler if its expiry time has passed, and reports whether it has done so.
func (d *Delivery) ExpireIfLate() bool {
	if !d.isLate() {
		return false
	}
	d.Finish(nil, nil)
	d.TooLate = true
	return true
}

// wakeAtExpiry shortens the delay of d's outcome, so that a job that cannot run again in time does not block its key until the retry.
func (d *Delivery) wakeAtExpiry() {
	if at := d.ExpiresAt(); !at.IsZero() {
		d.Outcome.Delay = min(d.Outcome.Delay, max(time.Until(at), 0)+time.Millisecond)
	}
}
