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
)

// Window limits the concurrent external calls of one handler, like the congestion window of TCP. It is safe for concurrent use.
type Window struct {
	IgnoresTimeouts bool // the user has chosen the size; must be set before the first call

	initial, most int
	timeout       time.Duration

	mu        sync.Mutex
	size      int
	running   int
	reopensAt time.Time     // zero unless the window has recently shrunk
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
	if w.running >= w.size && !w.reopensAt.IsZero() && time.Now().After(w.reopensAt) {
		w.size, w.reopensAt = max(w.size, w.initial), time.Time{}
	}
	if w.running >= w.size {
		return nil
	}
	w.running++
	return sync.OnceFunc(func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.running--
	})
}

// Size returns the current limit on concurrent calls.
func (w *Window) Size() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.size
}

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
// its quickest call takes the place of Patience.
func (w *Window) Grow(concurrent int, took time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	limit := min(w.timeout, max(Patience, 2*w.quickest))
	if w.size < w.most && took < limit && took.Seconds()*float64(w.size+1) <= 0.75*limit.Seconds()*float64(concurrent) {
		w.size++
	}
}

// Succeeded is called when a call has succeeded.
func (w *Window) Succeeded(took time.Duration) {
	if took > w.timeout/2 {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.quickAt, w.quickest = time.Now(), min(cmp.Or(w.quickest, took), took)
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
	w.size, w.reopensAt = max(1, min(w.size, w.running)/2), time.Now().Add(pause+reopenAfter)
}
