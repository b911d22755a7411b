package main

import (
	"context"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// A mishap is a fault that is injected into a run with a subscriber. It lasts for about the given duration.
type mishap func(ctx context.Context, lasts time.Duration) error

// mishaps returns groups of faults. Each group is injected independently of the others.
func (s *services) mishaps() []map[string]mishap {
	of := func(l *lab, do func(context.Context, *lab, fault) error) mishap {
		return func(ctx context.Context, lasts time.Duration) error { return do(ctx, l, fault{For: lasts}) }
	}
	billing := map[string]mishap{"billing fails over": of(s.billing, failOver(false, false)), "billing fails over, behind": of(s.billing, failOver(true, false))}
	if s.billing.plan.Moves == restored {
		billing = map[string]mishap{
			"billing restores a point": of(s.billing, restorePoint), "billing restores a snapshot": of(s.billing, restoreSnapshot),
			"billing restores a dump": of(s.billing, restoreDump),
		}
	}
	kill := func(d *daemon, then func() error) mishap {
		return func(ctx context.Context, lasts time.Duration) error {
			return d.end(context.WithoutCancel(ctx), syscall.SIGKILL, lasts/2, then)
		}
	}
	nothing := func() error { return nil }
	processes := map[string]mishap{}
	for _, d := range s.daemons {
		processes["kill "+d.Name], processes["freeze "+d.Name] = kill(d, nothing), d.freeze
	}
	publisher := map[string]mishap{
		"orders fails over":   of(s.orders, failOver(false, false)),
		"kill nats":           kill(s.nats.daemon, nothing),
		"nats loses its disk": kill(s.nats.daemon, func() error { return os.RemoveAll(s.nats.store) }),
		"nats gets an older disk": func(ctx context.Context, lasts time.Duration) error {
			if err := s.nats.copyStore(ctx); err != nil {
				return err
			}
			wait.Sleep(ctx, lasts)
			return kill(s.nats.daemon, s.nats.restoreStore)(ctx, 0)
		},
	}
	return []map[string]mishap{billing, processes, publisher}
}

// strike injects faults until ctx is done, and returns when the last one has healed.
func (s *services) strike(ctx context.Context, seed uint64, o options, r *result) error {
	var g errgroup.Group
	var mu sync.Mutex
	for i, group := range s.mishaps() {
		g.Go(func() error {
			random, names := rand.New(rand.NewPCG(seed, uint64(i+1))), slices.Sorted(maps.Keys(group))
			between := func(least, most time.Duration) time.Duration {
				return least + time.Duration(random.Int64N(int64(most-least)))
			}
			for wait.Sleep(ctx, between(4*time.Second, 12*time.Second)) {
				name := names[random.IntN(len(names))]
				o.say("%s", name)
				mu.Lock()
				r.faults[name]++
				mu.Unlock()
				if err := group[name](ctx, between(time.Second, 5*time.Second)); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return g.Wait()
}
