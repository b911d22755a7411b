package delivery

import (
	"math"
	"time"
)

// RecentCount estimates how many events have happened recently. Each event's weight decays exponentially.
type RecentCount struct {
	weight float64
	last   time.Time
}

// Add counts an event.
func (c *RecentCount) Add(now time.Time, weight float64) {
	c.weight, c.last = c.decayed(now)+weight, now
}

// At returns the weight that remains at the time now.
func (c *RecentCount) At(now time.Time) int { return int(c.decayed(now)) }

func (c *RecentCount) decayed(now time.Time) float64 {
	const window = 50 * time.Millisecond
	return c.weight * math.Exp(-now.Sub(c.last).Seconds()/window.Seconds())
}
