package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/lab/tempdb"
	"github.com/jetboxhq/jetbox/internal/lab/usage"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// result holds the measurements of one system in one round.
type result struct {
	Throughput float64        // jobs per second
	Steady     []steadyResult // one for each rate
	Setup      elapsed        // migrating a new database, and inserting a job
	Start      elapsed        // from starting the system until that job is complete
}

// steadyResult holds the latency and the cost per job at a constant rate.
type steadyResult struct {
	P50, P99 time.Duration
	cost
}

// cost is a reading of the resource counters, or their increase per job.
type cost struct {
	Statements          float64
	PostgresCPU, OwnCPU float64 // seconds
	WAL                 float64 // bytes
}

func readCost(ctx context.Context, db *pgxpool.Pool) (c cost, err error) {
	walErr := db.QueryRow(ctx, `SELECT (pg_current_wal_lsn() - '0/0')::float8`).Scan(&c.WAL)
	postgres, cpuErr := usage.PostgresCPU(ctx, db)
	c.PostgresCPU, c.OwnCPU = postgres.Seconds(), usage.CPU(os.Getpid()).Seconds()
	c.Statements, err = usage.Statements(ctx, db)
	return c, errors.Join(walErr, cpuErr, err)
}

func measure(ctx context.Context, server *pgxpool.Config, s system, c comparison) (r result, err error) {
	if c.start {
		err = withDatabase(ctx, server, s, func(t *trial) (err error) {
			r.Setup, r.Start, err = t.firstJob(ctx, s, c.workers)
			return err
		})
		return r, err
	}
	if c.backlog > 0 {
		err = withTrial(ctx, server, s, c.workers, func(ctx context.Context, t *trial) (err error) {
			r.Throughput, err = t.throughput(ctx, c.backlog)
			return err
		})
	}
	if err != nil || len(c.rates) == 0 {
		return r, err
	}
	err = withTrial(ctx, server, s, 32, func(ctx context.Context, t *trial) error {
		for _, rate := range c.rates {
			steady, err := t.steady(ctx, rate, c.duration)
			if err != nil {
				return fmt.Errorf("%d jobs per second: %w", rate, err)
			}
			r.Steady = append(r.Steady, steady)
		}
		return nil
	})
	return r, err
}

// trial is a running system with its own database.
type trial struct {
	queue
	db      *pgxpool.Pool
	doneSQL string
	inSQL   bool

	mu        sync.Mutex
	latencies []time.Duration // one for each call of the handler
}

const warmUp = 500 // the number of jobs that run before a measurement, to open connections and prepare statements

// withDatabase calls do with a trial that has a new database, but no queue yet.
func withDatabase(ctx context.Context, server *pgxpool.Config, s system, do func(*trial) error) (err error) {
	database, err := tempdb.Create(ctx, server, "", "compare")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, database.Drop(context.WithoutCancel(ctx))) }()
	database.Config.MaxConns = transactions + 8
	database.Config.ConnConfig.AfterConnect = nil // an application has the default settings, and a worker would repeat the hook after each job
	t := &trial{doneSQL: s.doneSQL, inSQL: s.inSQL}
	if t.db, err = pgxpool.NewWithConfig(ctx, database.Config); err != nil {
		return err
	}
	defer t.db.Close()
	if _, err := t.db.Exec(ctx, `CREATE TABLE effect (sent bigint)`); err != nil {
		return err
	}
	return do(t)
}

// withTrial starts s in a new database, warms it up, and calls do.
func withTrial(ctx context.Context, server *pgxpool.Config, s system, workers int, do func(context.Context, *trial) error) error {
	return withDatabase(ctx, server, s, func(t *trial) (err error) {
		if t.queue, err = s.open(ctx, t.db, workers, t.started); err != nil {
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
			if _, err := t.db.Exec(ctx, s.setupSQL); err != nil {
				return err
			}
			return do(ctx, t)
		})
		return g.Wait()
	})
}

// firstJob measures how long it takes to migrate the database and insert a job, and how long s then takes to start and complete that job.
func (t *trial) firstJob(ctx context.Context, s system, workers int) (setup, start elapsed, err error) {
	if _, err := t.db.Exec(ctx, `DROP SCHEMA jetbox CASCADE`); err != nil { // tempdb has installed it
		return setup, start, err
	}
	setup, err = t.clock(ctx, func() (err error) {
		if t.queue, err = s.open(ctx, t.db, workers, t.started); err != nil {
			return err
		}
		return t.insert(ctx, newJob())
	})
	if err != nil {
		return setup, start, err
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	g, running := errgroup.WithContext(running)
	start, err = t.clock(ctx, func() error {
		g.Go(func() error { return t.run(running) })
		return t.awaitFirst(running)
	})
	stop()
	return setup, start, errors.Join(g.Wait(), err)
}

// elapsed is the wall-clock time of a step, and its CPU time in this process and in Postgres.
type elapsed struct{ Wall, CPU time.Duration }

// clock calls do, and returns how long it took.
func (t *trial) clock(ctx context.Context, do func() error) (elapsed, error) {
	before, err := usage.PostgresCPU(ctx, t.db)
	if err != nil {
		return elapsed{}, err
	}
	began, own := time.Now(), usage.CPU(os.Getpid())
	if err := do(); err != nil {
		return elapsed{}, err
	}
	wall, own := time.Since(began), usage.CPU(os.Getpid())-own
	after, err := usage.PostgresCPU(ctx, t.db)
	return elapsed{wall, own + after - before}, err
}

// awaitFirst is like await for one job, but it notices the completion within a millisecond.
func (t *trial) awaitFirst(ctx context.Context) error {
	for done := 0; done == 0 && wait.Sleep(ctx, time.Millisecond); {
		t.mu.Lock()
		started := len(t.latencies) > 0
		t.mu.Unlock()
		if !started {
			continue
		}
		if err := t.db.QueryRow(ctx, t.doneSQL).Scan(&done); err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (t *trial) started(j job) {
	latency := time.Since(time.Unix(0, j.Sent))
	t.mu.Lock()
	t.latencies = append(t.latencies, latency)
	t.mu.Unlock()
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
			for i := first; i < n && wait.Sleep(ctx, time.Until(start.Add(time.Duration(i+1)*time.Second/time.Duration(rate)))); i += producers {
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
	const shortest = 5 * time.Millisecond
	for began, pause := time.Now(), shortest; wait.Sleep(ctx, pause); {
		t.mu.Lock()
		started := len(t.latencies)
		t.mu.Unlock()
		if started < n && !t.inSQL {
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
		// Counting competes with the worker, so wait for a quarter of the elapsed time or of the estimated remaining time, whichever is shorter.
		pause = max(shortest, time.Duration(float64(time.Since(began))*min(1, float64(n-done)/float64(done+1))/4))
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

// steady measures latency and cost at a constant rate. The cost includes the INSERTs. The first jobs are not measured, so that the
// system can adapt to the rate.
func (t *trial) steady(ctx context.Context, rate int, duration time.Duration) (r steadyResult, err error) {
	n := int(duration.Seconds() * float64(rate))
	t.mu.Lock()
	first := len(t.latencies) + n/10 + 1
	t.mu.Unlock()
	if err := t.produce(ctx, rate, n/10+1); err != nil {
		return r, err
	}
	before, err := readCost(ctx, t.db)
	if err != nil {
		return r, err
	}
	if err := t.produce(ctx, rate, n); err != nil {
		return r, err
	}
	after, err := readCost(ctx, t.db) // before await, whose queries would count
	if err = errors.Join(err, t.await(ctx, first+n)); err != nil {
		return r, err
	}
	jobs := float64(n)
	r.cost = cost{
		(after.Statements - before.Statements) / jobs, (after.PostgresCPU - before.PostgresCPU) / jobs,
		(after.OwnCPU - before.OwnCPU) / jobs, (after.WAL - before.WAL) / jobs,
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	latencies := slices.Sorted(slices.Values(t.latencies[first:]))
	r.P50, r.P99 = latencies[n/2], latencies[n*99/100]
	return r, nil
}
