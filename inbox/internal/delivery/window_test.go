package delivery

import (
	"testing"
	"testing/synctest"
	"time"
)

// room returns how many more calls w admits.
func room(w *Window) (n int) {
	for leave := w.Enter(); leave != nil; leave = w.Enter() {
		defer leave()
		n++
	}
	return n
}

// settle runs rounds of concurrent calls, and returns the final size of w. took returns the duration of a call that is the nth in flight.
func settle(w *Window, took func(n int) time.Duration) int {
	for range 50 {
		for n := range room(w) {
			w.Grow(n+1, took(n+1))
		}
	}
	return room(w)
}

func TestWindow_GrowsOnlyAsFarAsTheCallsEndInTime(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		took func(n int) time.Duration
		want int
	}{
		"quick calls":                      {func(int) time.Duration { return time.Millisecond }, 32},
		"slow calls that run in parallel":  {func(int) time.Duration { return 15 * time.Second }, 32},
		"a server that runs one at a time": {func(n int) time.Duration { return time.Duration(n) * 2 * time.Second }, 11},
		"calls that time out":              {func(int) time.Duration { return 30 * time.Second }, firstWindow},
	} {
		if got := settle(NewWindow(32, false, 30*time.Second), tt.took); got != tt.want {
			t.Errorf("%s: the window has the size %d, want %d", name, got, tt.want)
		}
	}
}

func TestWindow_NeverExceedsItsLimit(t *testing.T) {
	t.Parallel()
	if first, open := room(NewWindow(2, false, time.Minute)), room(NewWindow(50, true, time.Minute)); first != 2 || open != 50 {
		t.Errorf("the windows admit %d and %d calls, want 2 and 50", first, open)
	}
}

func TestWindow_ShrinksToOneProbeAndReopensAMinuteAfterThePause(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := NewWindow(8, true, time.Hour)
		var leaves []func()
		for range 8 {
			leaves = append(leaves, w.Enter())
		}
		for _, leave := range leaves {
			w.Shrink(5 * time.Minute)
			leave()
			leave() // has no effect
		}
		time.Sleep(5*time.Minute + time.Second)
		if w.Enter() == nil || room(w) != 0 {
			t.Fatal("the window does not admit exactly one call after the pause")
		}
		time.Sleep(reopenAfter)
		if n := room(w); n != 7 {
			t.Errorf("the window admits %d calls beside a long probe, want 7", n)
		}
	})
}

func TestWindow_ShrinksAfterATimeoutOnlyIfNoCallHasSucceededQuickly(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		chosen  bool
		success time.Duration
		want    int
	}{"a quick success": {false, time.Second, 6}, "a slow success": {false, 50 * time.Second, 0}, "a size that the user has set": {true, 50 * time.Second, 6}} {
		w, began := NewWindow(8, true, time.Minute), time.Now().Add(-time.Minute)
		w.IgnoresTimeouts = tt.chosen
		w.Enter()
		w.Enter()
		w.Succeeded(tt.success)
		if w.TimedOut(began); room(w) != tt.want {
			t.Errorf("%s: the window has room for %d calls, want %d", name, room(w), tt.want)
		}
	}
}

func TestWindow_GrowsUnderALongTimeoutOnlyIfConcurrencyDoesNotSlowTheService(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		took func(concurrent int) time.Duration
		want int
	}{
		"a server that works on one call at a time": {func(n int) time.Duration { return time.Duration(n) * 5 * time.Second }, 4},
		"calls that always take two minutes":        {func(int) time.Duration { return 2 * time.Minute }, 32},
	} {
		w := NewWindow(32, false, CallTimeout)
		w.Succeeded(tt.took(1))
		for range 100 {
			w.Succeeded(tt.took(w.size))
			w.Grow(w.size, tt.took(w.size))
		}
		if w.size != tt.want {
			t.Errorf("%s: the window has grown to %d, want %d", name, w.size, tt.want)
		}
	}
}

func TestWindow_StaysWideOnceACallHasOvertakenTheCallsThatHang(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := NewWindow(32, false, CallTimeout)
		for w.Running() < 20 {
			if w.Enter() == nil {
				time.Sleep(time.Second)
			}
		}
		leave := w.Enter()
		w.Grow(w.Running(), time.Millisecond)
		leave()
		if size := w.Size(); size != 22 {
			t.Errorf("the window has the size %d beside 20 calls that hang, want 22", size)
		}
	})
}

func TestWindow_DoesNotWidenSoonAfterItHasShrunk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := NewWindow(32, false, CallTimeout)
		w.Shrink(0)
		w.Enter()
		if time.Sleep(reopenAfter - time.Second); w.Size() != 1 {
			t.Errorf("the window has the size %d, want 1", w.Size())
		}
	})
}

func TestWindow_KeepsABurstFromAServerThatRunsOneCallAtATime(t *testing.T) {
	t.Parallel()
	for each, most := range map[time.Duration]int{2 * time.Second: 12, 7 * time.Second: 5, 10 * time.Second: 8, 20 * time.Second: 16} {
		synctest.Test(t, func(t *testing.T) {
			w := NewWindow(32, false, CallTimeout)
			var ends []func()
			for range 100 {
				for until := time.Now().Add(each); time.Now().Before(until); time.Sleep(time.Second) {
					for leave := w.Enter(); leave != nil; leave = w.Enter() {
						began, concurrent := time.Now(), w.Running()
						ends = append(ends, func() {
							w.Succeeded(time.Since(began))
							w.Grow(concurrent, time.Since(began))
							leave()
						})
					}
				}
				if len(ends) > most {
					t.Fatalf("a server that needs %v per call has %d concurrent calls, want at most %d", each, len(ends), most)
				}
				ends[0]()
				ends = ends[1:]
			}
		})
	}
}
