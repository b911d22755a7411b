package delivery

import (
	"time"

	"github.com/jetboxhq/jetbox/internal/wire"
)

// timeLeft returns how long it is until the message expires, by this worker's clock. It returns false if the message has no expiry time,
// or if another publisher has sent an invalid one.
func (m *Message) timeLeft() (left time.Duration, expires bool) {
	text := m.Env.Headers.Get(wire.ExpiresAtHeader)
	if text == "" {
		return 0, false
	}
	at, err := time.Parse(time.RFC3339, text)
	return time.Until(at), err == nil
}

// ExpireIfLate finishes d without calling the handler if its expiry time has passed, and reports whether it has done so.
func (d *Delivery) ExpireIfLate() bool {
	if left, expires := d.timeLeft(); !expires || left > 0 {
		return false
	}
	d.Finish(nil, nil)
	d.TooLate = true
	return true
}

// wakeAtExpiry shortens the delay of d's outcome, so that a job that cannot run again in time does not block its key until the retry.
func (d *Delivery) wakeAtExpiry() {
	if left, expires := d.timeLeft(); expires {
		d.Outcome.Delay = min(d.Outcome.Delay, max(left, 0)+time.Millisecond)
	}
}
