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
	"github.com/jetboxhq/jetbox/migrations"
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
	// open prepares db, and returns a queue with the given number of workers, which call started at the beginning of each job.
	open func(ctx context.Context, db *pgxpool.Pool, workers int, started func(job)) (queue, error)
	// doneSQL counts the jobs whose completion is committed.
	doneSQL string
	// inSQL means that the handler is a SQL function, which cannot report its start, so doneSQL is polled instead.
	inSQL bool
	// setupSQL runs once the system has started. It may be empty.
	setupSQL string
}

type queue struct {
	run    func(ctx context.Context) error // processes jobs until ctx is done
	insert func(ctx context.Context, jobs ...job) error
}

var logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))

// externalCall is how long a handler that works outside Postgres sleeps.
const externalCall = time.Millisecond

// effectSQL is the statement that a transactional handler runs.
const effectSQL = `INSERT INTO effect VALUES ($1)`

var (
	riverCalls = riverSystem("River", func(context.Context, *pgxpool.Pool, *river.Job[job]) error {
		time.Sleep(externalCall)
		return nil
	})
	riverTransactions = riverSystem("River, JobCompleteTx", func(ctx context.Context, db *pgxpool.Pool, j *river.Job[job]) error {
		return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, effectSQL, j.Args.Sent); err != nil {
				return err
			}
			_, err := river.JobCompleteTx[*riverpgxv5.Driver](ctx, tx, j)
			return err
		})
	})
)

type riverWork func(context.Context, *pgxpool.Pool, *river.Job[job]) error

// riverSystem uses River's defaults, except for a FetchCooldown of 1 ms. The default of 100 ms would limit its throughput.
func riverSystem(name string, work riverWork) system {
	open := func(ctx context.Context, db *pgxpool.Pool, workers int, started func(job)) (queue, error) {
		return openRiver(ctx, db, workers, started, work)
	}
	return system{name: name, open: open, doneSQL: `SELECT count(*) FROM river_job WHERE state = 'completed'`}
}

func openRiver(ctx context.Context, db *pgxpool.Pool, workers int, started func(job), work riverWork) (queue, error) {
	driver := riverpgxv5.New(db)
	migrator, err := rivermigrate.New(driver, &rivermigrate.Config{Logger: logger})
	if err != nil {
		return queue{}, err
	}
	if _, err := migrator.Migrate(ctx, rivermigrate.DirectionUp, nil); err != nil {
		return queue{}, err
	}
	all := river.NewWorkers()
	river.AddWorker(all, river.WorkFunc(func(ctx context.Context, j *river.Job[job]) error {
		started(j.Args)
		return work(ctx, db, j)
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
			return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) (err error) {
				if _, err = client.InsertManyFastTx(ctx, tx, params); err == nil {
					_, err = tx.Exec(ctx, `ANALYZE river_job`) // otherwise River keeps the plans for an almost empty table
				}
				return err
			})
		},
	}, err
}

const subject = "jobs.compare"

var (
	jetboxCalls = jetboxSystem("jetbox, On", func(started func(job)) inbox.Handler {
		return inbox.On(subject, func(_ context.Context, m inbox.Message[job]) (any, error) {
			started(m.Payload)
			time.Sleep(externalCall)
			return nil, nil
		})
	})
	jetboxTransactions = jetboxSystem("jetbox, OnTx", onTx)
	jetboxFunction     = functionSystem("SQL function", inbox.SQLFunction(subject, "work"))
	jetboxBatches      = functionSystem("SQL function, InBatches", inbox.SQLFunction(subject, "work").InBatches())
)

func functionSystem(name string, h inbox.Handler) system {
	s := jetboxSystem(name, func(func(job)) inbox.Handler { return h })
	s.inSQL = true
	return s
}

func onTx(started func(job)) inbox.Handler {
	return inbox.OnTx(subject, func(ctx context.Context, tx pgx.Tx, m inbox.Message[job]) (any, error) {
		started(m.Payload)
		_, err := tx.Exec(ctx, effectSQL, m.Payload.Sent)
		return nil, err
	})
}

const orderedSQL = `INSERT INTO jetbox.subject (pattern, ordered) VALUES ($1, true)`

// jetboxRules runs the same SQL function without a rule, and under each kind of rule.
var jetboxRules = []system{
	underRule("no rule", 1000, ""),
	underRule("ordered", 1000, orderedSQL),
	underRule("fair", 1000, `INSERT INTO jetbox.subject (pattern, fair) VALUES ($1, true)`),
	underRule("at_once: 16", 1000, `INSERT INTO jetbox.subject (pattern, at_once) VALUES ($1, 16)`),
}

// underRule is like jetboxFunction, but its jobs are spread over the given number of keys, and ruleSQL, unless it is empty,
// creates a rule for their subject.
func underRule(name string, keys int, ruleSQL string) system {
	const insertSQL = `
INSERT INTO jetbox.outbox (subject, key, payload) SELECT $1, n % $2, payload FROM unnest($3::json[]) WITH ORDINALITY AS job (payload, n)`
	s := jetboxFunction
	s.name = name
	s.open = func(ctx context.Context, db *pgxpool.Pool, workers int, started func(job)) (queue, error) {
		q, err := jetboxFunction.open(ctx, db, workers, started)
		q.insert = func(ctx context.Context, jobs ...job) error {
			_, err := db.Exec(ctx, insertSQL, subject, keys, jobs)
			return err
		}
		if err == nil && ruleSQL != "" {
			_, err = db.Exec(ctx, ruleSQL, subject)
		}
		return q, err
	}
	return s
}

// afterAYear returns s with an inbox that has 52 older partitions, each with a thousand jobs of another consumer. Like real old
// partitions, they are already analyzed. Otherwise autovacuum would invalidate the cached plans 52 times during the measurement.
func afterAYear(s system) system {
	s.name, s.doneSQL, s.setupSQL = "after a year", s.doneSQL+` WHERE day >= current_date - 1`, `
DO $$ DECLARE week date; BEGIN
	FOR week IN SELECT min(w) - 7 * generate_series(1, 52) FROM jetbox.inbox_weeks() w LOOP
		EXECUTE format('CREATE TABLE jetbox.inbox_%s PARTITION OF jetbox.inbox FOR VALUES FROM (%L) TO (%L) WITH (autovacuum_enabled = off)',
			to_char(week, 'YYYYMMDD'), week, week + 7);
		INSERT INTO jetbox.inbox (message_id, consumer, day, subject) SELECT jetbox.uuidv7_at(week + 1), 'old', week + 1, 'jobs.old' FROM generate_series(1, 1000);
		EXECUTE 'ANALYZE jetbox.inbox_' || to_char(week, 'YYYYMMDD');
	END LOOP;
END $$`
	return s
}

// functionSQL creates a SQL handler that runs effectSQL.
const functionSQL = `CREATE FUNCTION work(m jetbox.message) RETURNS void LANGUAGE plpgsql AS $$ BEGIN INSERT INTO effect VALUES ((m.payload->>'sent')::bigint); END $$`

// jetboxSystem runs jetbox through package embedded, with the default settings.
func jetboxSystem(name string, handler func(started func(job)) inbox.Handler) system {
	open := func(ctx context.Context, db *pgxpool.Pool, workers int, started func(job)) (queue, error) {
		_, err := migrations.Up(ctx, db.Config().ConnConfig)
		if err == nil {
			_, err = db.Exec(ctx, functionSQL)
		}
		return queue{
			run: func(ctx context.Context) error {
				dir, err := os.MkdirTemp("", "jetbox-compare-")
				if err != nil {
					return err
				}
				cfg := embedded.Config{Dir: dir, Logger: logger, Worker: inbox.WorkerConfig{Calls: workers, Concurrency: min(workers, transactions)}}
				return errors.Join(embedded.Run(ctx, db, cfg, handler(started)), os.RemoveAll(dir))
			},
			insert: func(ctx context.Context, jobs ...job) (err error) {
				if len(jobs) == 1 {
					_, err = db.Exec(ctx, `INSERT INTO jetbox.outbox (subject, payload) VALUES ($1, $2)`, subject, jobs[0])
				} else {
					_, err = db.Exec(ctx, `INSERT INTO jetbox.outbox (subject, payload) SELECT $1, unnest($2::json[])`, subject, jobs)
				}
				return err
			},
		}, err
	}
	return system{name: name, open: open, doneSQL: `SELECT count(*) FROM jetbox.inbox`}
}
