package processor

import (
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

// rounds records the start time and the size of each round of a group.
type rounds struct {
	group

	takes time.Duration
	start time.Time
	all   sync.WaitGroup

	lock sync.Mutex
	seen [][2]int // for each round, the milliseconds since the test started and the number of deliveries
}

var errRound = errors.New("the round's result")

func (r *rounds) request(t *testing.T, id byte, interval time.Duration) {
	d := &delivery.Delivery{}
	d.Env.ID = uuid.UUID{id}
	r.all.Go(func() {
		err := r.do(d, interval, func(ds []*delivery.Delivery) error {
			r.lock.Lock()
			r.seen = append(r.seen, [2]int{int(time.Since(r.start).Milliseconds()), len(ds)})
			r.lock.Unlock()
			time.Sleep(r.takes)
			return errRound
		})
		if !errors.Is(err, errRound) {
			t.Errorf("do = %v, want the result of its round", err)
		}
	})
	synctest.Wait()
}

func TestGroup_CombinesTheRequestsThatArriveDuringARound(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		takes time.Duration
		ids   []byte
		every time.Duration
		want  [][2]int
	}{
		"after the interval":            {time.Millisecond, []byte{1, 2, 3}, 5 * time.Millisecond, [][2]int{{0, 1}, {5, 2}}},
		"immediately if they're urgent": {time.Millisecond, []byte{1, 2, 3}, 0, [][2]int{{0, 1}, {1, 2}}},
		"except two copies":             {time.Millisecond, []byte{1, 2, 2}, 0, [][2]int{{0, 1}, {1, 1}, {2, 1}}},
		"even if that round is blocked": {time.Hour, []byte{1, 2, 3}, 0, [][2]int{{0, 1}, {100, 2}}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				r := &rounds{takes: c.takes, start: time.Now()}
				for _, id := range c.ids {
					r.request(t, id, c.every)
				}
				r.all.Wait()
				if !slices.Equal(r.seen, c.want) {
					t.Errorf("rounds = %v, want %v", r.seen, c.want)
				}
			})
		})
	}
}
