package integration_test

import (
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/wait"
)

var (
	outageJobs   = flag.Int("outage-jobs", 0, "measure an outage of the endpoint of this many jobs")
	outageBinary = flag.String("outage-binary", "", "measure this jetbox instead of the current source: an absolute path, or the commit of a release")
	outageWindow = flag.Duration("outage-window", 30*time.Second, "how long to measure each kind of failure")
	outageLimit  = flag.Duration("outage-limit", 3*time.Minute, "how long to wait for all jobs to fail once, or to finish")
)

const (
	finishedSQL   = `SELECT count(*) FROM jetbox.inbox WHERE subject = 'jobs.failing'`
	failedOnceSQL = `SELECT count(DISTINCT message_id) FROM jetbox.failed_attempt`
	attemptsSQL   = `SELECT coalesce(sum(n), 0) FROM (SELECT max(attempt) AS n FROM jetbox.failed_attempt WHERE attempt > 0 GROUP BY message_id) f`
)

// TestOutage_DelaysNoHealthyHandler is a benchmark for Linux. docs/performance.md describes its method.
func TestOutage_DelaysNoHealthyHandler(t *testing.T) {
	if *outageJobs == 0 {
		t.Skip("not a check: run this benchmark on a quiet machine, with -v -timeout 1h -outage-jobs 100000")
	}
	binary := *outageBinary
	if binary != "" && !filepath.IsAbs(binary) {
		binary = buildRelease(t, binary)
	}
	var perSuccess float64
	t.Run("success", func(t *testing.T) {
		o := startOutage(t, binary)
		o.respond(http.StatusOK)
		o.enqueue()
		var done int
		cpu := o.phase("all jobs succeed", func() { done = o.await("finished", finishedSQL) })
		perSuccess = 1000 * cpu / float64(done)
		t.Logf("Postgres CPU per success: %.2f ms", perSuccess)
	})
	t.Run("refused-then-429", func(t *testing.T) {
		o := startOutage(t, binary)
		cpu := o.failOnce() + o.phase("refused connections", func() { time.Sleep(*outageWindow) })
		attempts := o.read(attemptsSQL)
		t.Logf("Postgres CPU per failed attempt: %.2f ms for %d attempts, beside %.2f ms per success", 1000*cpu/float64(attempts), attempts, perSuccess)
		o.respond(http.StatusTooManyRequests)
		o.phase("429", func() { time.Sleep(*outageWindow) })
		o.respond(http.StatusOK)
		o.phase("recovery without a command", func() { o.await("finished", finishedSQL) })
	})
	t.Run("refused-then-retry", func(t *testing.T) {
		o := startOutage(t, binary)
		o.failOnce()
		o.respond(http.StatusOK)
		o.phase("recovery with jetbox retry --all", func() {
			o.retryAll()
			o.await("finished", finishedSQL)
		})
	})
}

// outage is a jetbox up with two HTTP handlers in one queue. The endpoint of jobs.failing refuses connections until respond is called.
type outage struct {
	*lab
	observer *pgx.Conn // for the benchmark's own statements, whose CPU time is not counted
	address  string    // of the failing endpoint
	status   atomic.Int64

	mu      sync.Mutex
	healthy []healthyJob // indexed by the job's payload
}

type healthyJob struct{ enqueued, started time.Time }

func startOutage(t *testing.T, binary string) *outage {
	o := &outage{lab: newDefaultPostgresLab(t), address: fmt.Sprint("127.0.0.1:", testenv.FreePort(t))}
	o.binary, o.env = binary, []string{"SHUTDOWN_TIMEOUT=2s"}
	o.exec(`DROP SCHEMA jetbox CASCADE`) // each binary needs its own version of the schema
	o.verb("migrate", "up")
	cfg := o.db.Config().ConnConfig
	cfg.RuntimeParams["max_parallel_workers_per_gather"] = "0" // keeps the observer's work in one process
	var err error
	if o.observer, err = pgx.ConnectConfig(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = o.observer.Close(context.Background()) })
	healthy := httptest.NewServer(http.HandlerFunc(o.noteStart))
	t.Cleanup(healthy.Close)
	o.write(fmt.Sprintf(`worker: {handlers: [{subject: jobs.failing, http: "http://%s/"}, {subject: jobs.healthy, http: "%s"}]}`, o.address, healthy.URL))
	o.start("up", "up", "", "--data-dir", filepath.Join(o.dir, "data"))
	o.eventually(1, `SELECT count(*) FROM jetbox.consumer`)
	testenv.Start(t, o.enqueueHealthy)
	o.eventually(1, `SELECT count(*) FROM (SELECT FROM jetbox.inbox LIMIT 1) i`)
	return o
}

// enqueueHealthy enqueues 20 jobs per second until ctx ends. A slow INSERT does not delay the next one.
func (o *outage) enqueueHealthy(ctx context.Context) error {
	var inserts sync.WaitGroup
	defer inserts.Wait()
	for n, began := 0, time.Now(); wait.Sleep(ctx, time.Until(began.Add(time.Duration(n)*time.Second/20))); n++ {
		o.mu.Lock()
		o.healthy = append(o.healthy, healthyJob{enqueued: time.Now()})
		o.mu.Unlock()
		inserts.Go(func() {
			if _, err := o.db.Exec(ctx, `INSERT INTO jetbox.outbox (subject, payload) VALUES ('jobs.healthy', to_json($1::int))`, n); err != nil && ctx.Err() == nil {
				o.t.Error(err)
			}
		})
	}
	return nil
}

// noteStart is the endpoint of the healthy jobs.
func (o *outage) noteStart(_ http.ResponseWriter, r *http.Request) {
	var n int
	if json.NewDecoder(r.Body).Decode(&n) != nil {
		return // the worker is shutting down
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.healthy[n].started = cmp.Or(o.healthy[n].started, time.Now())
}

// respond makes the endpoint of jobs.failing answer all requests with status.
func (o *outage) respond(status int) {
	if o.status.Swap(int64(status)) != 0 {
		return
	}
	listener, err := new(net.ListenConfig).Listen(o.t.Context(), "tcp", o.address)
	if err != nil {
		o.t.Fatal(err)
	}
	server := &httptest.Server{Listener: listener, Config: &http.Server{
		ReadHeaderTimeout: time.Minute,
		Handler:           http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(int(o.status.Load())) }),
	}}
	server.Start()
	o.t.Cleanup(server.Close)
}

func (o *outage) enqueue() {
	if _, err := o.observer.Exec(o.t.Context(), smallJobsSQL, "jobs.failing", *outageJobs); err != nil {
		o.t.Fatal(err)
	}
}

// failOnce enqueues the failing jobs, waits for the first failure of each, and returns Postgres's CPU seconds.
func (o *outage) failOnce() float64 {
	o.enqueue()
	return o.phase("first failures", func() { o.await("failed once", failedOnceSQL) })
}

// retryAll runs jetbox retry --all. A failure is part of the result, and does not end the benchmark.
func (o *outage) retryAll() {
	ctx, cancel := context.WithTimeout(o.t.Context(), *outageLimit)
	defer cancel()
	cmd := exec.CommandContext(ctx, o.jetbox(), "retry", "--all")
	cmd.Dir, cmd.Env = o.dir, append(os.Environ(), "DATABASE_URL="+o.url, "NATS_URL=")
	began := time.Now()
	out, err := cmd.CombinedOutput()
	o.t.Logf("jetbox retry --all took %.1f s: %s (%s)", time.Since(began).Seconds(), strings.TrimSpace(string(out)), cmp.Or[any](err, cmd.ProcessState))
}

func (o *outage) read(sql string) (n int) {
	if err := o.observer.QueryRow(o.t.Context(), sql).Scan(&n); err != nil {
		o.t.Fatal(err)
	}
	return n
}

// await waits until sql counts all jobs or the limit has passed, and returns the count.
func (o *outage) await(what, sql string) int {
	for deadline := time.Now().Add(*outageLimit); ; {
		began := time.Now()
		n := o.read(sql)
		if n >= *outageJobs {
			return n
		}
		if began.After(deadline) {
			o.t.Logf("INCOMPLETE: only %d of %d jobs have %s after %s", n, *outageJobs, what, *outageLimit)
			return n
		}
		time.Sleep(max(200*time.Millisecond, 20*time.Since(began))) // frequent polls would compete for the CPU
	}
}

// phase reports the figures for the duration of run, and returns Postgres's CPU seconds. A healthy job belongs to every phase in which it
// was waiting, with the part of its wait that falls into that phase.
func (o *outage) phase(name string, run func()) float64 {
	began, before := time.Now(), o.postgresSeconds()
	run()
	cpu := o.postgresSeconds() - before
	o.mu.Lock()
	defer o.mu.Unlock()
	ended, unstarted := time.Now(), 0
	var waits []float64
	for i, j := range o.healthy {
		if j.started.IsZero() {
			unstarted++
		}
		if started := cmp.Or(j.started, ended); started.After(began) || i == len(o.healthy)-1 { // even a very short phase has a figure
			waits = append(waits, max(0, min(started.Sub(j.enqueued), started.Sub(began))).Seconds())
		}
	}
	o.t.Logf("%s: %.1f s, Postgres CPU %.1f s; wait of %d healthy jobs: p99 %.3f s, longest %.3f s, %d not started",
		name, ended.Sub(began).Seconds(), cpu, len(waits), percentile(waits, 99), slices.Max(waits), unstarted)
	return cpu
}

// postgresSeconds returns the CPU time of the postmaster and its running and exited children, except for the observer's backend.
func (o *outage) postgresSeconds() (sum float64) {
	observer := strconv.Itoa(int(o.observer.PgConn().PID()))
	postmaster := strconv.Itoa(o.read(`SELECT split_part(pg_read_file('postmaster.pid'), E'\n', 1)::int`))
	paths, _ := filepath.Glob("/proc/[0-9]*/stat") // the pattern is valid
	for _, path := range paths {
		text, _ := os.ReadFile(path) // the process may have exited
		pid, rest, isPostgres := strings.Cut(string(text), " (postgres) ")
		if fields := strings.Fields(rest); isPostgres && pid != observer && (pid == postmaster || fields[1] == postmaster) {
			for _, field := range fields[11:15] { // utime, stime, cutime and cstime
				ticks, _ := strconv.ParseFloat(field, 64) // the kernel writes integers
				sum += ticks / 100
			}
		}
	}
	if sum == 0 {
		o.t.Fatal("found no process of Postgres in /proc: this benchmark needs Linux, and a PostgreSQL that is installed locally")
	}
	return sum
}
