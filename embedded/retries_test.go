package embedded_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/embedded"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
	"github.com/jetboxhq/jetbox/outbox"
)

// onRetry fails the first attempt with a delay of an hour, and passes later attempts to then.
func onRetry(then func(context.Context)) func(context.Context, inbox.Message[int]) (any, error) {
	return func(ctx context.Context, m inbox.Message[int]) (any, error) {
		if m.Attempt == 1 {
			return nil, inbox.RetryAfter(time.Hour, errors.New("not yet"))
		}
		then(ctx)
		return nil, nil
	}
}

// failAll enqueues n jobs with different keys, and waits until each has failed.
func (d deployment) failAll(subject string, n int) {
	d.t.Helper()
	d.exec(`SELECT jetbox.enqueue($1, '1', n::text) FROM generate_series(1, $2) n`, subject, n)
	d.await("the first attempts", `SELECT count(*) = $1 FROM jetbox.failed_attempt`, n)
}

func (d deployment) retryAll() {
	d.t.Helper()
	if _, err := operator.RetryAll(d.t.Context(), d.db, "test", jobfilter.Filter{}, nil); err != nil {
		d.t.Fatal(err)
	}
}

func TestRetries_ShareASingleSlotWithFirstAttemptsWhicheverCameFirst(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	const jobs = 200 // far more than a worker prefetches
	for _, tt := range []struct{ retriesFirst, ordered, inTransaction bool }{{true, false, false}, {false, false, false}, {true, true, false}, {false, true, true}, {true, false, true}} {
		t.Run(fmt.Sprintf("%+v", tt), func(t *testing.T) {
			t.Parallel()
			d := newDeployment(t)
			var mu sync.Mutex
			var starts strings.Builder
			ready := make(chan struct{})
			run := func(kind string) func(context.Context) {
				return func(ctx context.Context) {
					select {
					case <-ready:
					case <-ctx.Done():
					}
					time.Sleep(10 * time.Millisecond) // longer than it takes to fetch the next job
					mu.Lock()
					defer mu.Unlock()
					starts.WriteString(kind)
				}
			}
			failing, healthy := onRetry(run("r")), func(ctx context.Context, _ inbox.Message[int]) (any, error) { run("f")(ctx); return nil, nil }
			handlers := []inbox.Handler{inbox.On("jobs.failing", failing), inbox.On("jobs.healthy", healthy)}
			if tt.inTransaction {
				handlers = []inbox.Handler{
					inbox.OnTx("jobs.failing", func(ctx context.Context, _ pgx.Tx, m inbox.Message[int]) (any, error) { return failing(ctx, m) }),
					inbox.OnTx("jobs.healthy", func(ctx context.Context, _ pgx.Tx, m inbox.Message[int]) (any, error) { return healthy(ctx, m) }),
				}
			}
			cfg := embedded.Config{Worker: inbox.WorkerConfig{Calls: 1, Concurrency: 1}}
			if tt.ordered {
				cfg.Relay.Subjects = []outbox.Rule{{Pattern: "jobs.failing", Ordered: true}}
			}
			start(t, d.db, cfg, handlers...)
			d.failAll("jobs.failing", jobs)
			enqueue := func() {
				d.exec(`SELECT jetbox.enqueue('jobs.healthy', '1') FROM generate_series(1, $1)`, jobs)
				d.await("the new jobs to be published", `SELECT bool_and(state = 'sent') FROM jetbox.outbox_status WHERE subject = 'jobs.healthy'`)
			}
			retry := func() {
				d.retryAll()
				d.await("the retries to be due", `SELECT bool_and(turn_at IS NOT NULL) FROM jetbox.waiting`)
			}
			if tt.retriesFirst {
				retry, enqueue = enqueue, retry
			}
			enqueue()
			retry()
			close(ready)
			await(t, d.db, fmt.Sprint(2*jobs), succeededSQL)
			mu.Lock()
			defer mu.Unlock()
			if n := strings.Count(starts.String()[:jobs], "r"); n < jobs/4 || n > 3*jobs/4 {
				t.Errorf("%d of the first %d jobs were retries: %s", n, jobs, starts.String())
			}
		})
	}
}

func TestRetries_RunOnceAlthoughTheyOutlastTheirLease(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	d := newDeployment(t)
	var calls atomic.Int32
	release := make(chan struct{})
	for range 2 {
		start(t, d.db, embedded.Config{Worker: inbox.WorkerConfig{AckWait: time.Second}}, inbox.On("jobs.a", onRetry(func(ctx context.Context) {
			calls.Add(1)
			select {
			case <-release:
			case <-ctx.Done():
			}
		})))
	}
	d.failAll("jobs.a", 1)
	d.retryAll()
	d.await("the retry to be fetched", `SELECT leased_by IS NOT NULL FROM jetbox.waiting`)
	holder := testenv.Value[string](t, d.db, `SELECT leased_by::text FROM jetbox.waiting`)
	d.await("its lease to be renewed for more than twice its length", `SELECT leased_by::text = $1 AND fetch_at > turn_at + '12 seconds' FROM jetbox.waiting`, holder)
	close(release)
	await(t, d.db, "1", succeededSQL)
	if calls.Load() != 1 {
		t.Errorf("the retry ran %d times", calls.Load())
	}
}

func TestRetries_ReturnAsSuspectsWhenTheLeaseOfADeadWorkerExpires(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	d := newDeployment(t)
	var recordedInAdvance atomic.Bool
	start(t, d.db, embedded.Config{Worker: inbox.WorkerConfig{AckWait: time.Second}}, inbox.On("jobs.a", onRetry(func(context.Context) {
		recordedInAdvance.Store(testenv.Value[bool](t, d.db, `SELECT EXISTS (SELECT FROM jetbox.failed_attempt WHERE kind = 'suspected')`))
	})))
	d.failAll("jobs.a", 1)
	d.exec(`UPDATE jetbox.waiting SET due_at = now(), turn_at = now(), fetch_at = now() + '1 second', leased_by = gen_random_uuid()`)
	await(t, d.db, "1", succeededSQL)
	if !recordedInAdvance.Load() {
		t.Error("the attempt was not recorded before it started, so a job that crashes its workers would never end")
	}
}

func TestRetries_ThatHaveNotStartedAreReleasedByAStoppingWorker(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	d := newDeployment(t)
	stop := start(t, d.db, embedded.Config{Worker: inbox.WorkerConfig{Calls: 1, DrainTimeout: time.Second}}, inbox.On("jobs.a", func(ctx context.Context, m inbox.Message[int]) (any, error) {
		_, err := onRetry(func(ctx context.Context) { <-ctx.Done() })(ctx, m)
		return nil, errors.Join(err, ctx.Err())
	}))
	d.failAll("jobs.a", 10)
	d.retryAll()
	d.await("a running and a prefetched retry", `SELECT count(leased_by) >= 2 FROM jetbox.waiting`)
	stop()
	await(t, d.db, "0", `SELECT count(leased_by) FROM jetbox.waiting`)
}

func TestRetries_FollowTheirHandlerToAnotherQueueOrPattern(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for name, moved := range map[string]inbox.Handler{"queue": succeed("jobs.a").InQueue("urgent"), "pattern": succeed("jobs.*")} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := newDeployment(t)
			stop := start(t, d.db, embedded.Config{}, inbox.On("jobs.a", onRetry(nil)))
			d.failAll("jobs.a", 20)
			stop()
			d.retryAll()
			cfg := embedded.Config{}
			if name == "queue" {
				cfg.Worker.Queues = map[string]inbox.Queue{"urgent": {}}
			}
			start(t, d.db, cfg, moved)
			await(t, d.db, "20", `SELECT count(DISTINCT message_id) FROM jetbox.inbox`)
		})
	}
}

func TestRetries_LeaveTheNextJobOfTheirKeyToTheStream(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	d := newDeployment(t)
	var carried atomic.Bool
	cfg := embedded.Config{Relay: outbox.RelayConfig{Subjects: []outbox.Rule{{Pattern: "jobs.a", Ordered: true}}}}
	start(t, d.db, cfg, inbox.On("jobs.a", func(_ context.Context, m inbox.Message[int]) (any, error) {
		if m.Payload == 1 && m.Attempt == 1 {
			return nil, errors.New("not yet")
		}
		if m.Payload == 2 {
			carried.Store(testenv.Value[bool](t, d.db, `SELECT carrier IS NOT NULL FROM jetbox.waiting WHERE message_id = $1`, m.ID))
		}
		return nil, nil
	}))
	d.exec(`SELECT jetbox.enqueue('jobs.a', to_json(n), 'key') FROM generate_series(1, 2) n`)
	await(t, d.db, "2", succeededSQL)
	if carried.Load() {
		t.Error("the retry has passed its turn on, so a crash would block the key until the handler's timeout")
	}
}
