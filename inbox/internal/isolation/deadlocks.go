package isolation

import (
	"context"
	"log/slog"
	"time"
)

// deadlock is the period after a deadlock during which a handler's messages do not share transactions.
type deadlock struct {
	at    time.Time
	lasts time.Duration
}

// NoteDeadlock records that the handler has deadlocked in a shared transaction. Such a transaction takes its locks in the order
// of its messages, so it can deadlock with an application that always locks rows in the same order. The handler's messages
// then run separately for a second, and for up to a minute if the deadlocks recur.
func (w *Watcher) NoteDeadlock() {
	if w == nil || w.HasDeadlocked() {
		return
	}
	next := deadlock{time.Now(), time.Second}
	if last := w.deadlock.Load(); last != nil && time.Since(last.at) < last.lasts+10*time.Second {
		next.lasts = min(4*last.lasts, time.Minute)
	}
	w.deadlock.Store(&next)
	w.Log.LogAttrs(context.Background(), slog.LevelInfo, "handler has deadlocked in a shared transaction, so each call runs in its own transaction for a while",
		slog.Duration("duration", next.lasts))
}

// HasDeadlocked reports whether the handler's messages must run separately because of a recent deadlock.
func (w *Watcher) HasDeadlocked() bool {
	if w == nil {
		return false
	}
	last := w.deadlock.Load()
	return last != nil && time.Since(last.at) < last.lasts
}
