package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/lab/tempdb"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// result holds the measurements of one system in one round.
type result struct {
	Rate32, Rate128     float64 // jobs per second with 32 and 128 workers
	P50, P99            time.Duration
	PostgresCPU, OwnCPU float64 // CPU usage, in cores
	WAL                 float64 // bytes per job
}

func measure(ctx context.Context, server *pgxpool.Config, s system, o options) (r result, err error) {
	for workers, rate := range map[int]*float64{32: &r.Rate32, 128: &r.Rate128} {
		err = withTrial(ctx, server, s, workers, func(ctx context.Context, t *trial) (err error) {
			*rate, err = t.throughput(ctx, o.backlog)
			return err
		})
		if err != nil {
			return r, err
		}
	}
	err = withTrial(ctx, server, s, 32, func(ctx context.Context, t *trial) error { return t.steady(ctx, o.rate, o.duration, &r) })
	return r, err
}

// trial is a running system with its own database.
type trial struct {
	queue
	db      *pgxpool.Pool
	doneSQL string

	mu        sync.Mutex
	latencies []time.Duration // one for each call of the handler
}

const warmUp = 500 // the number of jobs that run before a measurement, to open connections and prepare statements

// withTrial starts s in a new database, warms it up, and calls do.
func withTrial(ctx context.Context, server *pgxpool.Config, s system, workers int, do func(context.Context, *trial) error) (err error) {
	database, err := tempdb.Create(ctx, server, "", "compare")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, database.Drop(context.WithoutCancel(ctx))) }()
	database.Config.MaxConns = 16
	t := &trial{doneSQL: s.doneSQL}
	if t.db, err = pgxpool.NewWithConfig(ctx, database.Config); err != nil {
		return err
	}
	defer t.db.Close()
	if t.queue, err = s.open(ctx, t.db, workers, t.handle); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return t.run(ctx) })
	g.Go(func() error {
		defer stop()
		if err := errors.Join(t.produce(ctx, 1000, warmUp), t.await(ctx, warmUp)); err != nil {
			return err
		}
		return do(ctx, t)
	})
	return g.Wait()
}

func (t *trial) handle(j job) {
	latency := time.Since(time.Unix(0, j.Sent))
	t.mu.Lock()
	t.latencies = append(t.latencies, latency)
	t.mu.Unlock()
	time.Sleep(time.Millisecond) // simulates a call to an external service
}

var padding = strings.Repeat("x", 256-len(`{"sent":1000000000000000000,"padding":""}`))

func newJob() job { return job{Sent: time.Now().UnixNano(), Padding: padding} }

// produce inserts n jobs at the given rate, each in a transaction of its own.
func (t *trial) produce(ctx context.Context, rate, n int) error {
	const producers = 4
	var g errgroup.Group
	start := time.Now()
	for first := range producers {
		g.Go(func() error {
			for i := first; i < n && wait.Sleep(ctx, time.Until(start.Add(time.Duration(i)*time.Second/time.Duration(rate)))); i += producers {
				if err := t.insert(ctx, newJob()); err != nil {
					return err
				}
			}
			return ctx.Err()
		})
	}
	return g.Wait()
}

// await waits until the completion of n jobs has been committed. It does not query Postgres until the handler has been
// called for all n jobs.
func (t *trial) await(ctx context.Context, n int) error {
	for wait.Sleep(ctx, 5*time.Millisecond) {
		t.mu.Lock()
		started := len(t.latencies)
		t.mu.Unlock()
		if started < n {
			continue
		}
		var done int
		if err := t.db.QueryRow(ctx, t.doneSQL).Scan(&done); err != nil {
			return err
		}
		if done > n || started > n {
			return fmt.Errorf("%d jobs were inserted, but %d were started and %d completed", n, started, done)
		}
		if done == n {
			return nil
		}
	}
	return ctx.Err()
}

// throughput inserts n jobs in one transaction, and returns the jobs per second from its COMMIT until the last job is complete.
func (t *trial) throughput(ctx context.Context, n int) (float64, error) {
	if err := t.insert(ctx, slices.Repeat([]job{newJob()}, n)...); err != nil {
		return 0, err
	}
	start := time.Now()
	err := t.await(ctx, warmUp+n)
	return float64(n) / time.Since(start).Seconds(), err
}

// steady measures latency and cost at a constant rate. The cost includes the INSERTs.
func (t *trial) steady(ctx context.Context, rate int, duration time.Duration, r *result) error {
	n := int(duration.Seconds() * float64(rate))
	before, err := readUsage(ctx, t.db)
	if err != nil {
		return err
	}
	if err := t.produce(ctx, rate, n); err != nil {
		return err
	}
	after, err := readUsage(ctx, t.db)
	if err = errors.Join(err, t.await(ctx, warmUp+n)); err != nil {
		return err
	}
	seconds := after.at.Sub(before.at).Seconds()
	r.PostgresCPU, r.OwnCPU, r.WAL = (after.postgres-before.postgres)/seconds, (after.own-before.own)/seconds, (after.wal-before.wal)/float64(n)
	t.mu.Lock()
	defer t.mu.Unlock()
	latencies := slices.Sorted(slices.Values(t.latencies[warmUp:]))
	r.P50, r.P99 = latencies[n/2], latencies[n*99/100]
	return nil
}
