package delivery

import (
	"cmp"
	"sync"
	"time"
)

const (
	// firstWindow is the initial size of a window that does not start fully open.
	firstWindow = 4
	// Patience is how slow a service may become before its window stops growing, however long the timeout is.
	Patience = 30 * time.Second
	// reopenAfter is the time without a timeout or busy reply after which a window returns to at least its initial size. Otherwise a window
	// would stay small for as long as its calls are running, or permanently if they need most of their timeout.
	reopenAfter = time.Minute
	// widenAfter is how long a full window may go without a call that starts or ends before it doubles. Three such steps lead from
	// firstWindow to the default of 32 calls in less than 30 seconds.
	widenAfter = 8 * time.Second
)

// Window limits the concurrent external calls of one handler, like the congestion window of TCP. It is safe for concurrent use.
type Window struct {
	IgnoresTimeouts bool // the user has chosen the size; must be set before the first call

	initial, most int
	timeout       time.Duration

	mu        sync.Mutex
	size      int
	running   int
	widened   int           // if not zero, replaces size until the next call ends
	movedAt   time.Time     // when a call last started or ended
	reopensAt time.Time     // in the future if the window has recently shrunk
	successAt time.Time     // when a call last succeeded
	quickAt   time.Time     // when a call last succeeded within half of its timeout
	quickest  time.Duration // the duration of the quickest successful call, or zero
}

// NewWindow returns a window for calls with the given timeout. The argument "most" is its maximum size, and also its initial size if open
// is true.
func NewWindow(most int, open bool, timeout time.Duration) *Window {
	initial := most
	if !open {
		initial = min(most, firstWindow)
	}
	return &Window{initial: initial, most: most, timeout: timeout, size: initial}
}

// Enter admits a call, and returns an idempotent function that releases the call's slot. It returns nil if the window is full.
func (w *Window) Enter() (leave func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.running >= w.limit() {
		return nil
	}
	w.running, w.movedAt = w.running+1, time.Now()
	return sync.OnceFunc(func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.running, w.widened, w.movedAt = w.running-1, 0, time.Now()
	})
}

// Size returns the current limit on concurrent calls. More calls than that can be running if the limit has just been lowered.
func (w *Window) Size() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.limit()
}

// limit applies the changes that depend only on time, and returns the current limit. The caller must hold w.mu.
//
// Calls that hang never end, so they cannot make the window grow. A window that is full of them therefore admits as many calls again.
// A slow service looks the same until it responds. So the additional room lasts only until a call ends, and a service that is known to
// be slow gets twice the time of its quickest call.
func (w *Window) limit() int {
	if w.running >= max(w.size, w.widened) && !w.hasJustShrunk() {
		w.size = max(w.size, w.initial)
		if w.running >= w.size && time.Since(w.movedAt) >= max(widenAfter, 2*w.quickest) {
			w.widened = min(2*w.running, w.most)
		}
	}
	return max(w.size, w.widened)
}

func (w *Window) hasJustShrunk() bool { return time.Now().Before(w.reopensAt) }

// Running returns the number of admitted calls.
func (w *Window) Running() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.running
}

// Grow is called when a call has ended without a busy reply. The argument "concurrent" is the result of Running at the start of that call.
//
// An overloaded service takes twice as long for twice as many calls. The window therefore grows by one only if the call's duration, scaled
// up to the new size, is still within three quarters of the timeout and of Patience. For a service that never responds that quickly, twice
// its quickest call takes the place of Patience. If the call started in a widened window, the new size is based on the calls that ran beside it.
func (w *Window) Grow(concurrent int, took time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	limit := min(w.timeout, max(Patience, 2*w.quickest))
	size := w.size + 1
	if !w.hasJustShrunk() {
		size = max(size, concurrent+1)
	}
	if took < limit && took.Seconds()*float64(size) <= 0.75*limit.Seconds()*float64(concurrent) {
		w.size = min(size, w.most)
	}
}

// Succeeded is called when a call has succeeded.
func (w *Window) Succeeded(took time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.successAt = time.Now()
	if took <= w.timeout/2 {
		w.quickAt, w.quickest = w.successAt, min(cmp.Or(w.quickest, took), took)
	}
}

func (w *Window) lastSuccess() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.successAt
}

// TimedOut is called when a call that began at the given time has timed out. It shrinks the window only if the service may be overloaded:
// other calls are running, and none has succeeded quickly during this call.
func (w *Window) TimedOut(began time.Time) {
	if w.IgnoresTimeouts {
		return
	}
	w.mu.Lock()
	overloaded := w.running > 1 && w.quickAt.Before(began)
	w.mu.Unlock()
	if overloaded {
		w.Shrink(0)
	}
}

// Shrink is called after a timeout, or after a busy reply that pauses the handler for the given time. It halves the number of
// concurrent calls.
func (w *Window) Shrink(pause time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.size, w.widened, w.reopensAt = max(1, min(w.size, w.running)/2), 0, time.Now().Add(pause+reopenAfter)
}
