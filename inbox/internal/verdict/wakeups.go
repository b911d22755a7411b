package verdict

import (
	"maps"
	"time"
)

// Jobs that find their gate closed sleep for minutes, because each redelivery has a cost. They are woken when the gate opens, in
// portions that grow with the handler's successes. A handler that is still busy therefore refuses only the first portion.

const (
	// WakeEvery is how often a worker calls Wakeups.
	WakeEvery = 100 * time.Millisecond
	// fewestWoken is the smallest portion. The keys of a handler share it.
	fewestWoken = 25
	// wakeFor is how long wakeups continue after a gate has opened, even if they find no job. A job that was deferred just before
	// the gate opened may not have been committed yet.
	wakeFor = 2 * time.Second
	// maxSuccesses limits how many keys are remembered because they have succeeded.
	maxSuccesses = 1000
)

// A Wakeup asks for some of the jobs that sleep at a gate to be made due.
type Wakeup struct {
	Key    string    // the key for which the gate was closed, or "" if it was closed for all jobs
	Most   int       // the size of the portion
	Before time.Time // only jobs that were deferred before this time are woken
}

// noteSuccess remembers a success, because its key may have jobs that another process has deferred. The caller must hold g.mu.
func (g *Gate) noteSuccess(key string, began time.Time) {
	if latest, known := g.successes[key]; began.After(latest) && (known || key == "" || len(g.successes) < maxSuccesses) {
		g.successes[key] = began
	}
}

// Wakeups returns the wakeups that are due. If forOthers is true, they also cover the jobs that other processes have deferred, for the
// keys that have succeeded since the last such call. The caller must pass each wakeup that leaves jobs asleep to [Gate.HasMore].
func (g *Gate) Wakeups(forOthers bool) (due []Wakeup) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	maps.DeleteFunc(g.closures, func(_ string, c *closure) bool { return !c.hasMore && now.Sub(c.opensAt) > forgetAfter })
	g.hasClosed.Store(len(g.closures) > 0)
	if g.closures[""].isClosed(now) {
		return nil
	}
	for key, c := range g.closures {
		if !c.isClosed(now) && (c.hasMore || now.Sub(c.opensAt) < wakeFor) {
			due = append(due, Wakeup{Key: key, Most: c.demand, Before: now})
			delete(g.successes, key)
		}
		if !c.isClosed(now) {
			c.demand, c.hasMore = 0, false
		}
	}
	for i := range due {
		due[i].Most = max(due[i].Most, fewestWoken/len(due), 1)
	}
	if forOthers {
		for key, began := range g.successes {
			if !g.closures[key].isClosed(now) {
				due = append(due, Wakeup{Key: key, Most: fewestWoken, Before: began})
			}
		}
		clear(g.successes)
	}
	return due
}

// HasMore notes that w has left jobs asleep, so that the next call of Wakeups continues with them.
func (g *Gate) HasMore(w Wakeup) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closures[w.Key] == nil { // another process has closed the gate
		g.closures[w.Key] = &closure{opensAt: w.Before}
	}
	g.closures[w.Key].hasMore = true
}
