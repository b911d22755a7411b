package differential

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// moment is a point in a history, in machine time since the beginning of the scenario.
type moment = time.Duration

// clock measures machine time, which advances like real time while the machine is responsive, and more slowly while it is
// overloaded. All waits and deadlines of the model test use it, so a slow machine does not look like a stalled jetbox.
type clock struct {
	mu    sync.Mutex
	ticks []tick
}

type tick struct {
	real    time.Time
	machine moment
}

const (
	tickInterval = 200 * time.Millisecond
	// promptProbe is the longest time that a responsive machine needs to wake the clock and run probeSQL.
	promptProbe = 25 * time.Millisecond
	probeSQL    = `SELECT count(*) FROM generate_series(1, 10000)`
)

func newClock() *clock { return &clock{ticks: []tick{{real: time.Now()}}} }

// run advances the clock until ctx is done. Time stands still while probe fails, as it does during a restart of Postgres.
func (c *clock) run(ctx context.Context, probe func(context.Context) error) {
	for wait.Sleep(ctx, tickInterval) {
		if probe(ctx) == nil {
			c.tick(time.Now())
		}
	}
}

// tick counts the time since the last tick. If the probe took n times longer than it should, it counts one nth of an interval.
func (c *clock) tick(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	last := c.ticks[len(c.ticks)-1]
	passed := now.Sub(last.real)
	if late := passed - tickInterval; late > promptProbe {
		passed = (tickInterval + promptProbe) * promptProbe / late
	}
	c.ticks = append(c.ticks, tick{now, last.machine + passed})
}

// at converts real time to machine time.
func (c *clock) at(t time.Time) moment {
	c.mu.Lock()
	defer c.mu.Unlock()
	i, _ := slices.BinarySearchFunc(c.ticks, t, func(k tick, t time.Time) int { return k.real.Compare(t) })
	if i == 0 {
		return 0
	}
	before := c.ticks[i-1]
	if i == len(c.ticks) {
		return before.machine
	}
	after := c.ticks[i]
	return before.machine + moment(float64(after.machine-before.machine)*float64(t.Sub(before.real))/float64(after.real.Sub(before.real)))
}

func (c *clock) now() moment { return c.at(time.Now()) }

// lagBefore returns how much real time the machine lost in the few seconds before t.
func (c *clock) lagBefore(t time.Time) time.Duration {
	return 2*slack - (c.at(t) - c.at(t.Add(-2*slack)))
}

// sleep waits for a period of machine time.
func (c *clock) sleep(ctx context.Context, d time.Duration) error {
	for end := c.now() + d; c.now() < end; {
		if !wait.Sleep(ctx, tickInterval/4) {
			return context.Cause(ctx)
		}
	}
	return nil
}

// freezes returns the periods in which the machine stood still for so long that a process may have lost its lease.
func (c *clock) freezes() (periods []span) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := 1; i < len(c.ticks); i++ {
		if c.ticks[i].real.Sub(c.ticks[i-1].real) > 1500*time.Millisecond {
			periods = append(periods, span{c.ticks[i-1].machine, c.ticks[i].machine})
		}
	}
	return periods
}

func TestClock_CountsLittleTimeWhileTheMachineIsSlow(t *testing.T) {
	t.Parallel()
	c := newClock()
	now := c.ticks[0].real
	pass := func(d, probe time.Duration) moment {
		from := c.at(now)
		for end := now.Add(d); now.Before(end); c.tick(now) {
			now = now.Add(tickInterval + probe)
		}
		return c.at(now) - from
	}
	if got := pass(time.Minute, promptProbe/2); got < time.Minute {
		t.Errorf("a minute on a responsive machine counts as %v", got)
	}
	if got := pass(time.Minute, 10*promptProbe); got > 6*time.Second {
		t.Errorf("a minute on a machine that is ten times slower counts as %v", got)
	}
	if pass(time.Second, 3*time.Second); len(c.freezes()) != 1 {
		t.Errorf("the freezes are %v, want only the last tick", c.freezes())
	}
}
