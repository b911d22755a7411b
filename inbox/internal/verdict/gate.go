package verdict

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

// gate keeps messages from a handler while what it calls is busy. Then they come first as fast as they were taken before, and
// faster and faster: the handler may have taken few because few came. If that is too fast, the gate closes again. So thousands of
// messages need no more than some such times.
//
// If it closes again and again although no message was done, what it calls is away. Then fewer and fewer messages come back to find
// out whether it works again. The others sleep, because each of them costs something whenever it comes: see Judge.Wake.
type gate struct {
	log  *slog.Logger
	took atomic.Int64 // messages done since the gate has closed

	mu    sync.Mutex
	why   error
	opens time.Time
	pause time.Duration // the last time that it was closed for
	next  time.Time     // when the last message comes that waits
	span  time.Duration // how long the handler took messages and was busy, the last time, but at most two pauses
	line  int64         // how many it took in span, and how many have begun to wait since
	away  int           // how many times in a row it has closed although no message was done
	back  int           // how many more messages come back soon while away is more than one
}

const (
	// FirstPause is how long a handler's messages wait first if a BusyError does not say.
	FirstPause   = time.Second
	longestPause = time.Minute
	longestSleep = time.Hour
	findOut      = 1000 // messages that come back soon to find out how much the handler takes
)

// close closes the gate if err, with which a call ended, is a BusyError.
func (g *gate) close(err error) {
	e, busy := errors.AsType[*BusyError](err)
	g.mu.Lock()
	defer g.mu.Unlock()
	open := time.Since(g.opens)
	if !busy || open < 0 { // or this call had begun earlier than the one that closed the gate
		return
	}
	level := slog.LevelDebug
	took := g.took.Swap(0)
	if took > 0 {
		g.away = 0
	}
	g.back = max(findOut>>g.away, 10)
	g.away++
	if open > longestPause { // a few messages in a long time tell nothing about how much it takes
		level, took, g.pause = slog.LevelWarn, 0, 0
	}
	switch {
	case e.After > 0:
		g.pause = e.After
	case took > 0:
		g.pause = FirstPause
	case e.alike: // the cause is in the handler, so nothing is spared by a long pause
		g.pause = min(max(2*g.pause, FirstPause), 10*time.Second)
	default:
		g.pause = min(max(2*g.pause, FirstPause), longestPause)
	}
	// The rate grows with each span, so a long time in which few messages came must not make the span long.
	g.span = min(open, g.pause) + g.pause
	g.line = int64(float64(took) * g.span.Seconds() / (open + g.pause).Seconds())
	if took == 0 || e.closed { // nobody knows yet how much it takes
		g.span, g.line = g.pause, findOut
	}
	g.why, g.opens = err, time.Now().Add(g.pause)
	what := "handler is busy, its messages wait"
	if e.alike {
		what = "handler fails for all messages alike, so they wait: mend it, and they go on by themselves"
	}
	g.log.Log(context.Background(), level, what, slog.Duration("pause", g.pause), slog.Any("error", err))
}

// closed returns why the gate is closed, or nil.
func (g *gate) closed() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if time.Now().Before(g.opens) {
		return g.why
	}
	return nil
}

// isAway reports whether the gate has closed again although no message was done.
func (g *gate) isAway() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.away > 1
}

// wait returns how long the next message waits that could not pass.
func (g *gate) wait() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.away > 1 {
		if g.back--; g.back < 0 {
			return longestSleep/2 + rand.N(longestSleep/2)
		}
	}
	now := time.Now()
	if g.next = g.next.Add(g.span / time.Duration(max(g.line, 1))); g.next.Before(g.opens) {
		g.next = g.opens
	}
	g.line++
	pause := max(g.opens.Sub(now), 0)
	behind := g.next.Sub(now) - pause
	if behind > MaxRetryDelay {
		behind = MaxRetryDelay/2 + rand.N(MaxRetryDelay/2)
	}
	return pause + behind
}
