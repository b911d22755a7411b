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
