package main

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"

	"github.com/jetboxhq/jetbox/embedded"
	"github.com/jetboxhq/jetbox/inbox"
)

// job is the payload. Padding brings its JSON to 256 bytes.
type job struct {
	Sent    int64  `json:"sent"` // Unix nanoseconds
	Padding string `json:"padding"`
}

// Kind implements river.JobArgs.
func (job) Kind() string { return "job" }

// A system is a job queue under test.
type system struct {
	name string
	// open prepares db, and returns a queue that calls handle from the given number of workers.
	open func(ctx context.Context, db *pgxpool.Pool, workers int, handle func(job)) (queue, error)
	// doneSQL counts the jobs whose completion is committed.
	doneSQL string
}

type queue struct {
	run    func(ctx context.Context) error // processes jobs until ctx is done
	insert func(ctx context.Context, jobs ...job) error
}

var logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))

// riverSystem uses River's defaults, except for a FetchCooldown of 1 ms. The default of 100 ms would limit its throughput.
var riverSystem = system{name: "River", open: openRiver, doneSQL: `SELECT count(*) FROM river_job WHERE state = 'completed'`}

func openRiver(ctx context.Context, db *pgxpool.Pool, workers int, handle func(job)) (queue, error) {
	driver := riverpgxv5.New(db)
	migrator, err := rivermigrate.New(driver, &rivermigrate.Config{Logger: logger})
	if err != nil {
		return queue{}, err
	}
	if _, err := migrator.Migrate(ctx, rivermigrate.DirectionUp, nil); err != nil {
		return queue{}, err
	}
	all := river.NewWorkers()
	river.AddWorker(all, river.WorkFunc(func(_ context.Context, j *river.Job[job]) error {
		handle(j.Args)
		return nil
	}))
	client, err := river.NewClient(driver, &river.Config{
		Queues: map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: workers}}, Workers: all, FetchCooldown: time.Millisecond, Logger: logger,
	})
	return queue{
		run: func(ctx context.Context) error {
			if err := client.Start(context.WithoutCancel(ctx)); err != nil {
				return err
			}
			<-ctx.Done()
			return client.Stop(context.WithoutCancel(ctx))
		},
		insert: func(ctx context.Context, jobs ...job) (err error) {
			if len(jobs) == 1 {
				_, err = client.Insert(ctx, jobs[0], nil)
				return err
			}
			params := make([]river.InsertManyParams, len(jobs))
			for i, j := range jobs {
				params[i].Args = j
			}
			_, err = client.InsertManyFast(ctx, params)
			return err
		},
	}, err
}

const subject = "jobs.compare"

var (
	handleSystem = jetboxSystem("jetbox, Handle", func(handle func(job)) inbox.Handler {
		return inbox.Handle(subject, func(_ context.Context, m inbox.Message[job]) (any, error) {
			handle(m.Payload)
			return nil, nil
		})
	})
	handleTxSystem = jetboxSystem("jetbox, HandleTx", func(handle func(job)) inbox.Handler {
		return inbox.HandleTx(subject, func(_ context.Context, _ pgx.Tx, m inbox.Message[job]) (any, error) {
			handle(m.Payload)
			return nil, nil
		})
	})
)

// jetboxSystem runs jetbox through package embedded, with the default settings. A handler that runs in a transaction
// needs a database connection, so at most 32 such handlers run concurrently.
func jetboxSystem(name string, handler func(handle func(job)) inbox.Handler) system {
	open := func(_ context.Context, db *pgxpool.Pool, workers int, handle func(job)) (queue, error) {
		return queue{
			run: func(ctx context.Context) error {
				dir, err := os.MkdirTemp("", "jetbox-compare-")
				if err != nil {
					return err
				}
				cfg := embedded.Config{Dir: dir, Logger: logger, Worker: inbox.WorkerConfig{Calls: workers, Concurrency: min(workers, 32)}}
				return errors.Join(embedded.Run(ctx, db, cfg, handler(handle)), os.RemoveAll(dir))
			},
			insert: func(ctx context.Context, jobs ...job) (err error) {
				if len(jobs) == 1 {
					_, err = db.Exec(ctx, `INSERT INTO jetbox.outbox (subject, payload) VALUES ($1, $2)`, subject, jobs[0])
				} else {
					_, err = db.Exec(ctx, `INSERT INTO jetbox.outbox (subject, payload) SELECT $1, unnest($2::json[])`, subject, jobs)
				}
				return err
			},
		}, nil
	}
	return system{name: name, open: open, doneSQL: `SELECT count(*) FROM jetbox.inbox`}
}
