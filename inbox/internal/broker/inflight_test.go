package broker

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

func TestInflight_AsksOnlyForWhatThereIsRoomFor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newInflight(10, 10)
		var ds []*delivery.Delivery
		for range 10 {
			d := &delivery.Delivery{Message: delivery.Message{Msg: &fakeMsg{}}}
			ds = append(ds, d)
			f.add(d)
		}
		room := make(chan int, 1)
		go func() { room <- f.waitForRoom(t.Context(), new(atomic.Bool).Load) }()
		for _, d := range ds[:4] {
			f.remove(d)
		}
		synctest.Wait()
		if len(room) != 0 {
			t.Error("asked for fewer than half")
		}
		f.remove(ds[4])
		if got := <-room; got != 5 {
			t.Errorf("room = %d, want 5", got)
		}
		if f.remove(ds[4]) {
			t.Error("settled twice")
		}
	})
}

func TestInflight_AsksForMoreOnlyWhileDeliveriesAreSkipped(t *testing.T) {
	t.Parallel()
	f := newInflight(2, 2)
	roomAfter := func(n int, state delivery.State) int {
		for range n {
			d := &delivery.Delivery{Message: delivery.Message{Msg: &fakeMsg{}}, History: delivery.History{State: state}}
			f.add(d)
			f.remove(d)
		}
		return f.waitForRoom(t.Context(), new(atomic.Bool).Load)
	}
	if skipping, running := roomAfter(2000, delivery.Done), roomAfter(20, delivery.New); skipping != 256 || running != 2 {
		t.Errorf("free capacity is %d while skipping and %d afterwards, want 256 and 2", skipping, running)
	}
}

func TestInflight_WaitsWhileTooManyBytesAreInHand(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newInflight(10, 10)
		f.maxBytes = 100
		d := &delivery.Delivery{Message: delivery.Message{Msg: &fakeMsg{data: make([]byte, 100)}}}
		f.add(d)
		waited := make(chan struct{})
		go func() { f.waitForRoom(t.Context(), new(atomic.Bool).Load); close(waited) }()
		synctest.Wait()
		select {
		case <-waited:
			t.Fatal("did not wait")
		default:
		}
		f.remove(d)
		<-waited
	})
}

func TestInflight_CountsNoFailureOfWhatIsSettledMeanwhile(t *testing.T) {
	t.Parallel()
	for err, want := range map[error]int{
		nil: 0, fmt.Errorf("wrapped: %w", jetstream.ErrMsgAlreadyAckd): 0, nats.ErrConnectionClosed: 1,
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newInflight(10, 10)
			f.add(&delivery.Delivery{Message: delivery.Message{Msg: &fakeMsg{progress: err}, Arrived: time.Now()}})
			ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
			defer cancel()
			failures := 0
			f.keep(ctx, 10*time.Second, func() { failures++ })
			if failures != want {
				t.Errorf("%d failures counted after %v, want %d", failures, err, want)
			}
		})
	}
}

type fakeMsg struct {
	jetstream.Msg
	data     []byte
	progress error
}

func (m *fakeMsg) Data() []byte { return m.data }

func (m *fakeMsg) InProgress() error { return m.progress }

func TestInflight_AsksForMoreOnlyWhileMessagesAreSettledQuickly(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newInflight(10, 40)
		for range 100 {
			d := &delivery.Delivery{Message: delivery.Message{Msg: &fakeMsg{}}}
			f.add(d)
			f.remove(d)
		}
		if room := f.waitForRoom(t.Context(), new(atomic.Bool).Load); room != 40 {
			t.Errorf("room after quick messages = %d, want 40", room)
		}
		time.Sleep(time.Second)
		if room := f.waitForRoom(t.Context(), new(atomic.Bool).Load); room != 10 {
			t.Errorf("room a second later = %d, want 10", room)
		}
	})
}

func TestInflight_UsesItsLastRoomUnlessTheWorkerIsBacklogged(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newInflight(8, 8)
		for range 7 {
			f.add(&delivery.Delivery{Message: delivery.Message{Msg: &fakeMsg{}}})
		}
		freeAt := time.Now().Add(time.Minute)
		room := f.waitForRoom(t.Context(), func() bool { return time.Now().Before(freeAt) })
		if late := time.Since(freeAt); room != 1 || late < 0 || late > maxRefillWait {
			t.Errorf("room = %d, %s after the backlog ended; want 1 within %s", room, late, maxRefillWait)
		}
	})
}

func TestInflight_ReadsAheadOfStalledMessagesWithinItsLimits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newInflight(10, 10)
		fill := func(mayGrow bool) int {
			for range 100 {
				f.readAhead(f.len(), mayGrow)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				for range f.waitForRoom(ctx, new(atomic.Bool).Load) {
					f.add(&delivery.Delivery{Message: delivery.Message{Msg: &fakeMsg{}}})
				}
				cancel()
			}
			return f.len()
		}
		if crowded, free := fill(false), fill(true); crowded != 10 || free != 10+MaxReadAhead {
			t.Errorf("the worker holds %d messages of a crowded consumer and %d otherwise, want 10 and %d", crowded, free, 10+MaxReadAhead)
		}
	})
}
