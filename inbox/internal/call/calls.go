// Package call runs handlers with a timeout and converts panics to errors. It tracks the running calls and their
// progress.
package call

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

// Calls is the set of a worker's running handler calls. The zero value is an empty set.
type Calls struct {
	Key []byte // the key that signs progress tokens
	// Hold is how long a call that ignores its timeout keeps its message from running again.
	Hold time.Duration
	Log  *slog.Logger // needed only if Hold is set

	mu  sync.Mutex
	all map[*Call]struct{}
	ids map[uuid.UUID]int // for each message, the number of its calls in the field "all"
}

// Expose marks the calls that are currently running, so that Longer returns them regardless of their duration.
func (c *Calls) Expose() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for call := range c.all {
		call.exposed = true
	}
}

// Longer returns the calls that have been running for longer than d, and the calls that Expose has marked.
func (c *Calls) Longer(d time.Duration) []*Call {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Keys(c.all)), func(c *Call) bool { return !c.exposed && c.duration() < d })
}

// Has reports whether the message with the given ID has a running call that started before the given time.
func (c *Calls) Has(id uuid.UUID, before time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ids[id] == 0 {
		return false
	}
	for call := range c.all {
		if !call.failed.Load() && call.Began.Before(before) && slices.ContainsFunc(call.Messages, func(d *delivery.Delivery) bool { return d.Env.ID == id }) {
			return true
		}
	}
	return false
}

// Annotate sets the progress note of a message's external call, and exposes that call as [Calls.Expose] does.
func (c *Calls) Annotate(id uuid.UUID, note string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for call := range c.all {
		if call.Messages[0].Env.ID == id {
			call.exposed = true
			call.Report(id, -1, note)
		}
	}
}

// Call is one call of a handler, for one message or for many.
type Call struct {
	Messages []*delivery.Delivery
	Began    time.Time
	Log      log

	of        *Calls
	exposed   bool        // set by Expose; guarded by of.mu
	failed    atomic.Bool // the handler has failed, so the next attempt may start while this call is still listed
	cancel    context.CancelFunc
	cancelled atomic.Bool               // the call's message was cancelled
	ended     atomic.Pointer[time.Time] // when the handler returned

	mu     sync.Mutex
	said   map[uuid.UUID]Progress // the reported progress by message ID; the entry for uuid.Nil applies to all messages
	cursor *string                // where the next attempt continues, or nil if the handler has saved no cursor
}

// Progress is what a handler last reported.
type Progress struct {
	Percent float32 // -1 if unknown
	Note    string
}

func (c *Calls) begin(ds []*delivery.Delivery, conn *pgconn.PgConn, cancel context.CancelFunc) *Call {
	this := &Call{of: c, Messages: ds, Began: time.Now(), cancel: cancel}
	if conn != nil {
		conn.CustomData()[onConn] = this
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.all == nil {
		c.all, c.ids = map[*Call]struct{}{}, map[uuid.UUID]int{}
	}
	c.all[this] = struct{}{}
	for _, d := range ds {
		c.ids[d.Env.ID]++
	}
	return this
}

func (c *Call) unlist() {
	c.of.mu.Lock()
	defer c.of.mu.Unlock()
	if _, listed := c.of.all[c]; !listed {
		return
	}
	delete(c.of.all, c)
	for _, d := range c.Messages {
		if c.of.ids[d.Env.ID]--; c.of.ids[d.Env.ID] == 0 {
			delete(c.of.ids, d.Env.ID)
		}
	}
}

// HasEnded reports whether the handler has returned. A call that RunOutside has started stays listed until its result is committed.
func (c *Call) HasEnded() bool { return c.ended.Load() != nil }

// duration returns how long the handler has run, excluding the wait for the COMMIT.
func (c *Call) duration() time.Duration {
	if ended := c.ended.Load(); ended != nil {
		return ended.Sub(c.Began)
	}
	return time.Since(c.Began)
}

// IsCancelled reports whether Cancel has been called.
func (c *Call) IsCancelled() bool { return c.cancelled.Load() }

// Cancel stops the call because its message was cancelled. The call fails with verdict.ErrCancelled.
func (c *Call) Cancel() {
	c.cancelled.Store(true)
	c.cancel()
}

// Report records the handler's progress on a message, or on all of its messages if id is uuid.Nil.
func (c *Call) Report(id uuid.UUID, percent float64, note string) {
	p := Progress{-1, deadletter.Text(verdict.Line(note, 200))}
	if percent >= 0 {
		p.Percent = float32(min(percent, 100))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.said == nil {
		c.said = map[uuid.UUID]Progress{}
	}
	c.said[id] = p
}

// KeepCursor saves the position from which the next attempt resumes.
func (c *Call) KeepCursor(cursor string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cursor == nil || *c.cursor != cursor {
		c.cursor = &cursor
	}
}

// Cursor returns the most recently saved cursor. It returns the same pointer until the cursor changes. The result is
// nil if no cursor was saved. It is always nil for a transactional handler, whose work is rolled back when the call
// fails.
func (c *Call) Cursor() *string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.Messages[0].Handler.Outside {
		return nil
	}
	return c.cursor
}

// Progress returns the most recently reported progress of a message.
func (c *Call) Progress(id uuid.UUID) Progress {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range []uuid.UUID{id, uuid.Nil} {
		if p, ok := c.said[id]; ok {
			return p
		}
	}
	return Progress{Percent: -1}
}
