package demo

import (
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// fulfilSQL does a few orders, as workers on a busy machine do.
const fulfilSQL = `
INSERT INTO shop.effect (order_id, worker)
SELECT id, 'slow' FROM shop.orders WHERE id > (SELECT coalesce(max(order_id), 0) FROM shop.effect) ORDER BY id LIMIT 20`

func TestFlow_ReturnsThoughWorkersAreSlowerThanCustomers(t *testing.T) {
	t.Parallel()
	s := &stage{Config: Config{Orders: 500}.withDefaults(), db: testenv.Database(t), dir: t.TempDir()}
	if err := s.openShop(t.Context()); err != nil {
		t.Fatal(err)
	}
	var enough, closed atomic.Bool
	var g errgroup.Group
	g.Go(func() error { return s.trade(t.Context(), &enough) })
	err := wait.Until(t.Context(), patience, func() (bool, error) {
		n, err := s.number(t.Context(), `SELECT count(*) FROM shop.orders`)
		return n > 300, err
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.db.Exec(t.Context(), fulfilSQL); err != nil { // the backlog is measured from the latest effect
		t.Fatal(err)
	}
	g.Go(func() error {
		for !closed.Load() {
			if _, err := s.db.Exec(t.Context(), fulfilSQL); err != nil {
				return err
			}
			time.Sleep(100 * time.Millisecond)
		}
		return nil
	})
	if err := s.flow(t.Context()); err != nil {
		t.Error(err)
	}
	enough.Store(true)
	closed.Store(true)
	if err := g.Wait(); err != nil {
		t.Error(err)
	}
}
