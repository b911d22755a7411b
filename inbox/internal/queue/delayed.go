package queue

import (
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

const (
	// longRun is how long a key must have been running before the messages behind it give up their turns.
	longRun = 3 * time.Second
	// mostYielded limits the number of such messages per key. Each of them lets another message into the queue, and that message may
	// have the same key.
	mostYielded = 8
	// A line counts as moving if, at its current rate, it will be empty within soonEmpty calls of Delayed.
	soonEmpty = 60
)

// chains returns all chains. The caller must hold q.mu.
func (q *Queue) chains() []*chain {
	running := slices.DeleteFunc(slices.Collect(maps.Values(q.keys)), func(c *chain) bool { return !c.isRunning() })
	return append(running, q.line...)
}

// canLeave reports whether d can be settled without waiting for the running messages of c.
func (c *chain) canLeave(d *delivery.Delivery) bool {
	return !d.Finished && !slices.ContainsFunc(c.running, func(o *delivery.Delivery) bool { return o.Env.ID == d.Env.ID })
}

// Delayed returns copies of the deliveries that have been waiting for at least the given time. While the line is moving, it returns only the
// messages behind a running key, because rechecking thousands of messages would slow the worker down. A queue of external calls is always
// checked in full, because some of its messages can be stuck while others are dispatched.
func (q *Queue) Delayed(atLeast time.Duration) (copies []*delivery.Delivery) {
	q.mu.Lock()
	defer q.mu.Unlock()
	moving := !q.windowed && q.waiting <= soonEmpty*q.dispatched
	q.dispatched = 0
	for _, c := range q.chains() {
		for _, d := range c.ds {
			if (!moving || c.isRunning()) && time.Since(d.Arrived) >= atLeast && c.canLeave(d) {
				copies = append(copies, d.Blank())
			}
		}
	}
	return copies
}

// Upcoming returns copies of the next n deliveries in the queue, omitting any that are not eligible for the lookahead.
func (q *Queue) Upcoming(n int) map[*delivery.Delivery]*delivery.Delivery {
	copies := map[*delivery.Delivery]*delivery.Delivery{}
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, c := range q.line[:min(n, len(q.line))] {
		if d := c.ds[0]; d.MayBeCheckedAhead() {
			copies[d] = d.Blank()
		}
	}
	return copies
}

// Remove removes and returns the deliveries with the given IDs that are still waiting, and puts them on hold.
func (q *Queue) Remove(ids map[uuid.UUID]bool) (removed []*delivery.Delivery) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, c := range q.chains() {
		c.ds = slices.DeleteFunc(c.ds, func(d *delivery.Delivery) bool {
			if !ids[d.Env.ID] || !c.canLeave(d) {
				return false
			}
			if !c.isRunning() {
				q.waiting--
			}
			d.Hold()
			removed = append(removed, d)
			return true
		})
	}
	isEmpty := func(c *chain) bool { return len(c.ds) == 0 && !c.isRunning() }
	q.line, q.share.retriesMayWait = slices.DeleteFunc(q.line, isEmpty), true
	maps.DeleteFunc(q.keys, func(_ key, c *chain) bool { return isEmpty(c) })
	return removed
}

// YieldTurns returns the IDs of the messages that hold a turn while they wait for a slow message with the same key on another subject.
// It puts their deliveries on hold, so the caller can let other messages use these turns.
func (q *Queue) YieldTurns() (ids []uuid.UUID) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, c := range q.keys {
		if !c.isRunning() || time.Since(c.started) < longRun {
			continue
		}
		ds := delivery.Those(c.ds, func(d *delivery.Delivery) bool {
			return d.HasTurn() && !d.IsWithoutRule() && !d.Finished && !slices.ContainsFunc(c.running, func(o *delivery.Delivery) bool { return o.Subject() == d.Subject() })
		})
		for _, d := range ds[:min(len(ds), mostYielded)] {
			d.Hold()
			ids = append(ids, d.Env.ID)
		}
	}
	return ids
}
