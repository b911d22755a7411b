package transact

import (
	"context"
	"testing"
	"testing/synctest"
)

// takeAll acquires connections for s until it would have to wait, and returns the functions that release them.
func takeAll(s *Share) (releases []func()) {
	done, cancel := context.WithCancel(context.Background())
	cancel()
	for {
		release, err := s.Acquire(done)
		if err != nil {
			return releases
		}
		releases = append(releases, release)
	}
}

func newShares(queues, size int) (shares []*Share) {
	var b Budget
	for range queues {
		shares = append(shares, b.NewShare())
	}
	b.Fit(size + Spare)
	return shares
}

func TestBudget_ReservesAConnectionForEachIdleQueueUpToHalfOfItsSize(t *testing.T) {
	t.Parallel()
	for queues, want := range map[int][]int{2: {7, 1}, 4: {5, 1, 1, 1}, 40: {4, 1, 1, 1, 1, 0}} {
		shares := newShares(queues, 8)
		for i := range want {
			if got := len(takeAll(shares[i])); got != want[i] {
				t.Errorf("queue %d of %d got %d connections, want %d", i+1, queues, got, want[i])
			}
		}
	}
}

func TestBudget_GivesAFreeConnectionToTheQueueThatHoldsTheFewest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		shares := newShares(2, 8)
		releases := takeAll(shares[0])
		takeAll(shares[1])
		winner := make(chan int, 2)
		for i, s := range shares {
			go func() {
				if _, err := s.Acquire(t.Context()); err == nil {
					winner <- i
				}
			}()
			synctest.Wait()
		}
		releases[0]()
		if i := <-winner; i != 1 {
			t.Error("the queue with six connections got another one before the queue with one")
		}
	})
}
