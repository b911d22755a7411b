package capacity

import "testing"

// backlog is a queue that always has another job.
type backlog struct {
	name    string
	limit   *Limit
	started *string
	leave   *func()
}

func (b *backlog) Wake() {
	for leave := b.limit.Enter("job", b); leave != nil; leave = b.limit.Enter("job", b) {
		*b.started, *b.leave = *b.started+b.name, leave
	}
}

func TestLimit_ServesQueuesInTurnAndFollowsItsSize(t *testing.T) {
	t.Parallel()
	var started string
	var leave func()
	l := New(1, []string{"job"})
	want := func(order string) {
		t.Helper()
		if started != order {
			t.Fatalf("started %q, want %q", started, order)
		}
	}
	for _, name := range []string{"a", "b"} {
		(&backlog{name, l, &started, &leave}).Wake()
	}
	want("a")
	for range 3 {
		ended := leave
		ended()
		ended()
	}
	want("aaba")
	l.Resize(0)
	leave()
	want("aaba")
	if l.Enter("other", nil) == nil {
		t.Error("a handler outside of the limit was refused")
	}
	l.Resize(2)
	want("aababb")
}

func TestLimit_KeepsTheLastOfEightCallsForAnotherHandler(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		size, want int
		subjects   []string
	}{
		"eight calls": {8, 7, []string{"job", "other"}},
		"seven calls": {7, 7, []string{"job", "other"}},
		"one handler": {8, 8, []string{"job"}},
	} {
		var started string
		var leave func()
		l := New(tt.size, tt.subjects)
		b := &backlog{"a", l, &started, &leave}
		b.Wake()
		if leave(); len(started) != tt.want+1 {
			t.Errorf("%s: %d calls have started after one has ended, want %d", name, len(started), tt.want+1)
		}
		if tt.want < tt.size && l.Enter("other", b) == nil {
			t.Errorf("%s: the other handler was refused", name)
		}
	}
}
