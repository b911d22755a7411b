package integration_test

// This file runs generated handlers that use their transactions carelessly, while well-behaved code (the witness) serves requests from the same pool.
// To check an adapter, run survivesCarelessHandlers with an application whose pool has six connections to DATABASE_URL, whose
// option url is DIRECT_URL, and which defines these jobs:
//
//	careless  is transactional, and has two attempts.
//	hurried   is the same, with a timeout of 500 ms.
//	direct    runs its first script in a transaction that the package opens for the application.
//	request   runs its first script in a transaction of the library's own, in another queue.
//
// Their payload is {"label": LABEL, "attempts": [[STEP, ...], ...]}, with the steps of packages_careless_scripts_test.go. The last two
// kinds do nothing if the file $TMPDIR/LABEL exists. Otherwise they create it, and then write "committed" or their error to it.

import (
	"encoding/json"
	"flag"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

var (
	carelessSeed  = flag.Int("careless-seed", 1, "the first seed for the generator of careless handlers")
	carelessSeeds = flag.Int("careless-seeds", 0, "the number of seeds for the generator of careless handlers (default 6, or 2 with TEST_REDUCED)")
)

// A marker directory ensures that each crash happens only once. A marker row would be lost in the crash.
const carelessSQL = `
CREATE FUNCTION crash_once(seed int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN
	EXECUTE format('COPY (SELECT WHERE false) TO PROGRAM %L', format('if mkdir crash-%s; then kill -9 $PPID; fi', seed));
	RETURN seed;
END $$;
CREATE TABLE at_commit (sql text);
CREATE FUNCTION at_commit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN EXECUTE NEW.sql; RETURN NULL; END';
CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON at_commit INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION at_commit();
CREATE TABLE cancelled (id uuid)`

const enqueueOnceSQL = `SELECT jetbox.enqueue_many(json_build_array(json_build_object('subject', $1::text, 'payload_text', $2::text, 'once_key', $3::text)))::text`

// carelessClaims returns the check for an application. lacks names what its library does not have:
//
//	direct             a transaction that the package opens for the application
//	background         transactions that other threads or tasks can use
//	nested savepoints  savepoints that can be told apart from those inside them
//	real rollbacks     a rollback by the handler that does more than return to a savepoint
//	safe sharing       a session that keeps track of its changes while several threads or tasks use it
//	clean reconnects   new connections that do not fail with the error of the connection that they replace
func carelessClaims(lacks ...string) claims {
	return claims{"SurvivesCarelessHandlers": func(d *deployment) {
		deployOn(newDefaultPostgresLab(d.t), d.app).survivesCarelessHandlers(lacks) // it crashes that server
	}}
}

// wave is a set of jobs that run at the same time.
type wave struct {
	jobs    []*carelessJob
	crashes bool
	quiet   bool // nothing else is written before the crash, so Postgres forgets the job's transaction ID
}

func (d *deployment) survivesCarelessHandlers(lacks []string) {
	d.exec(carelessSQL)
	d.env = append(d.env, "DIRECT_URL="+d.url, "DATABASE_URL="+startFaultyProxy(d.t, d.url).url,
		`CONFIG={"relay": {"lease": "1s"}, "worker": {"retry_delay": "10ms", "ack_wait": "2s"}}`)
	worker := d.replica("worker")
	kinds := []string{"careless", "careless", "careless", "direct"}
	kinds = slices.DeleteFunc(kinds, func(kind string) bool { return slices.Contains(lacks, kind) })
	seeds := *carelessSeeds
	if seeds == 0 {
		seeds = map[bool]int{true: 2, false: 6}[testenv.Reduced()]
	}

	var waves []*wave
	for seed := *carelessSeed; seed < *carelessSeed+seeds; seed++ {
		source := rand.NewPCG(uint64(seed), uint64(crc32.ChecksumIEEE([]byte(d.t.Name()))))
		w := &scriptWriter{Rand: rand.New(source), seed: seed, lacks: lacks}
		calm := &wave{}
		for range 8 {
			for _, kind := range kinds {
				calm.jobs = append(calm.jobs, w.carelessJob(kind, false))
			}
			calm.jobs = append(calm.jobs, w.healthyJob())
		}
		waves = append(waves, d.runWave(worker, w, calm))
		if seed%2 == 0 {
			crash := &wave{crashes: true, quiet: seed%4 == 2, jobs: []*carelessJob{w.crashingJob(kinds[w.IntN(len(kinds))])}}
			for n := w.IntN(3); n > 0 && !crash.quiet; n-- {
				crash.jobs = append(crash.jobs, w.carelessJob(kinds[w.IntN(len(kinds))], true))
			}
			waves = append(waves, d.runWave(worker, w, crash))
		}
	}
	for _, wave := range waves { // only now, so that late effects count too
		for _, job := range wave.jobs {
			if problem := d.observe(job).problem(job, wave.crashes, lacks); problem != "" {
				d.t.Errorf("%s\n%s", problem, job)
			}
		}
	}
}

// runWave runs the jobs, and adds requests to the wave for as long as any job is unfinished.
func (d *deployment) runWave(worker *process.Process, w *scriptWriter, v *wave) *wave {
	var jobs, requests []*carelessJob
	jobs = append(jobs, v.jobs...)
	last := 8 // requests after the last job, which use every connection of the pool
	defer func() {
		for _, job := range slices.Concat(jobs, requests) {
			d.t.Log("unfinished:", job)
		}
	}()
	if v.quiet {
		d.exec(enqueueOnceSQL, d.app.prefix+jobs[0].kind, jobs[0].payload(d), jobs[0].label)
		testenv.Eventually(d.t, "the crash", func() bool {
			var crashed bool // the pool may have replaced its connection without an error
			err := d.db.QueryRow(d.t.Context(), `SELECT $1 IN (SELECT pg_ls_dir('.'))`, fmt.Sprint("crash-", w.seed)).Scan(&crashed)
			return err != nil || crashed
		})
	}
	var failure error
	testenv.Within(d.t, time.Minute, fmt.Sprint("the jobs of seed ", w.seed), func() bool {
		if hasEnded(worker) {
			d.t.Fatalf("the worker has exited during seed %d", w.seed)
		}
		for len(requests) < 3 && last > 0 {
			requests = append(requests, w.request())
			v.jobs = append(v.jobs, requests[len(requests)-1])
			if len(jobs) == 0 {
				last--
			}
		}
		if jobs, failure = d.advance(jobs); failure == nil {
			requests, failure = d.advance(requests)
		}
		if failure != nil && !v.crashes {
			d.t.Fatal(failure)
		}
		return failure == nil && len(jobs)+len(requests) == 0 && last == 0
	})
	d.db.Reset() // the test's own pool may still have connections from before the crash
	d.await("0", `SELECT count(*) FROM pg_stat_activity WHERE state LIKE 'idle in transaction%'`)
	return v
}

// advance enqueues or cancels the jobs that are ready for it, and returns the unfinished jobs. It can be repeated after a crash.
func (d *deployment) advance(jobs []*carelessJob) ([]*carelessJob, error) {
	const (
		cancelSQL = `INSERT INTO cancelled SELECT $1 WHERE CASE WHEN EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND (classid, objid) = (0, $2)) THEN jetbox.cancel($1) END`
		endedSQL  = `SELECT message_id::text FROM jetbox.inbox WHERE message_id = ANY ($1) UNION SELECT message_id::text FROM jetbox.dead_letter WHERE message_id = ANY ($1)`
		// This takes a transaction ID, so that the IDs that were lost in a crash are soon reused.
		retrySQL = `SELECT pg_current_xact_id(), ARRAY (SELECT jetbox.send_again(message_id) FROM jetbox.failed_attempt WHERE retry_at > now() + '2s' AND message_id = ANY ($1))`
	)
	ctx, ids := d.t.Context(), []string{}
	for _, job := range jobs {
		var err error
		if job.id == "" {
			err = d.db.QueryRow(ctx, enqueueOnceSQL, d.app.prefix+job.kind, job.payload(d), job.label).Scan(&job.id)
		} else if job.cancelAt != 0 {
			_, err = d.db.Exec(ctx, cancelSQL, job.id, job.cancelAt)
		}
		if err != nil {
			return jobs, err
		}
		ids = append(ids, job.id)
	}
	if _, err := d.db.Exec(ctx, retrySQL, ids); err != nil {
		return jobs, err
	}
	rows, _ := d.db.Query(ctx, endedSQL, ids) // CollectRows returns the error
	ended, err := pgx.CollectRows(rows, pgx.RowTo[string])
	return slices.DeleteFunc(jobs, func(job *carelessJob) bool { return slices.Contains(ended, job.id) }), err
}

func (job *carelessJob) payload(d *deployment) string {
	var attempts [][]handlerStep
	for _, s := range job.attempts {
		attempts = append(attempts, s.steps)
	}
	text, err := json.Marshal(map[string]any{"label": job.label, "attempts": attempts})
	if err != nil {
		d.t.Fatal(err)
	}
	return string(text)
}

// observation is what a job has reported, and what it has written.
type observation struct {
	report    string // "committed", or else the job's state or error
	errors    string // of its failed attempts
	cancelled bool   // jetbox.cancel has returned true
	effects   [][]int
}

func (d *deployment) observe(job *carelessJob) (o observation) {
	const statusSQL = `SELECT replace(state, 'done', 'committed'), CASE WHEN attempts > 0 THEN errors::text ELSE '' END, $1 IN (TABLE cancelled) FROM jetbox.job_status(ARRAY[$1::uuid])`
	if err := d.db.QueryRow(d.t.Context(), statusSQL, job.id).Scan(&o.report, &o.errors, &o.cancelled); err != nil {
		d.t.Fatal(err)
	}
	if job.kind == "direct" || job.kind == "request" {
		report, err := os.ReadFile(filepath.Join(d.dir, job.label))
		if err != nil {
			d.t.Fatal(err)
		}
		o.report = string(report)
	}
	for _, s := range job.attempts {
		o.effects = append(o.effects, testenv.Value[[]int](d.t, d.db, `SELECT ARRAY (SELECT n FROM effect WHERE step = $1 ORDER BY n)`, s.label))
	}
	return o
}

// problem returns the rule that a job has broken, if any.
func (o observation) problem(job *carelessJob, crashed bool, lacks []string) string {
	if job.kind == "request" && slices.Contains(lacks, "clean reconnects") && strings.Contains(o.report, "terminating connection") {
		crashed = true
	}
	committed := o.report == "committed"
	unknown := strings.Contains(o.report, "unknown whether the transaction has committed") || job.kind == "request" && job.healthy
	wrote := slices.IndexFunc(o.effects, func(effects []int) bool { return len(effects) > 0 })
	var rule string
	switch {
	case job.healthy && !crashed && (!committed || o.errors != ""):
		rule = "it was healthy, but has failed"
	case job.kind == "request" && !job.healthy && !crashed && !strings.Contains(o.report, "nothing is left"):
		rule = "it has not failed with its own error"
	case o.cancelled && o.report != "cancelled":
		rule = "its cancellation has had no effect"
	case wrote < 0 && committed && !job.mayDiscard:
		rule = "it has reported a commit, but has no effects"
	case wrote < 0:
	case len(slices.Concat(o.effects...)) > len(slices.Compact(slices.Clone(o.effects[wrote]))):
		rule = "its effects were repeated"
	case job.endsItself && wrote == 0:
	case !committed && !unknown:
		rule = "it has effects, but has not reported a commit"
	default:
		rule = job.attempts[wrote].mismatch(o.effects[wrote])
	}
	if rule == "" {
		return ""
	}
	return fmt.Sprintf("%s: it reports %q, and the effects of its attempts are %v. %.600s", rule, o.report, o.effects, o.errors)
}

func (s *script) mismatch(effects []int) string {
	required, forbidden := s.expectations()
	for n := 1; n <= s.writes; n++ {
		exists := slices.Contains(effects, n)
		if !exists && slices.Contains(required, n) {
			return fmt.Sprintf("its effect %d is missing", n)
		}
		if exists && slices.Contains(forbidden, n) {
			return fmt.Sprintf("its effect %d was not rolled back with its savepoint", n)
		}
	}
	return ""
}
