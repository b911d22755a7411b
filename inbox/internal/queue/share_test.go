package queue

import (
	"strings"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

// putKinds adds a retry for each r in kinds, and a first attempt for each f.
func putKinds(q *Queue, kinds string) {
	for _, kind := range kinds {
		message := delivery.Message{Msg: empty{}, Arrived: time.Now().Add(-time.Second), IsRetry: kind == 'r'}
		q.Put(&delivery.Delivery{Message: message})
	}
}

func kindOf(batch []*delivery.Delivery) string {
	if batch[0].IsRetry {
		return "r"
	}
	return "f"
}

func TestQueue_AlternatesRetriesAndFirstAttemptsOnASingleSlot(t *testing.T) {
	t.Parallel()
	for arrivals, want := range map[string]string{"rrrrrff": "rfrfrrr", "fffffrr": "rfrffff"} {
		q, got := New(1, 1), ""
		putKinds(q, arrivals)
		for batch := q.Take(now()); batch != nil; batch = q.Take(now()) {
			got += kindOf(batch)
			q.Vacate(batch[0])
			q.Finish(batch)
		}
		if got != want {
			t.Errorf("the jobs %s started in the order %s, want %s", arrivals, got, want)
		}
	}
}

func TestQueue_KeepsHalfOfItsSlotsForEachKindHoweverSlowTheOtherIs(t *testing.T) {
	t.Parallel()
	for _, slow := range []string{"r", "f"} {
		const slots = 8
		q := New(slots, 1)
		putKinds(q, strings.Repeat("r", 100)+strings.Repeat("f", 100))
		var quick [][]*delivery.Delivery
		hanging := 0
		for range 50 {
			for len(quick)+hanging < slots {
				if batch := q.Take(now()); kindOf(batch) == slow {
					hanging++
				} else {
					quick = append(quick, batch)
				}
			}
			if hanging != slots/2 {
				t.Fatalf("jobs of the kind %s occupy %d of %d slots", slow, hanging, slots)
			}
			q.Vacate(quick[0][0])
			q.Finish(quick[0])
			quick = quick[1:]
		}
	}
}
