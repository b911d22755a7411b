package integration_test

import (
	"context"
	"fmt"
	goversion "go/version"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// This test does not run in parallel, because it checks how long a migration blocks INSERTs, and other tests can slow a migration down
// tenfold. The upgrade from the first release has the longest migration step, and the upgrade from the latest release has the strictest
// time limit.
func TestUpgrade_LosesDoublesAndRefusesNothingUnderLoad(t *testing.T) {
	releases := testenv.Releases(t, "..")
	for _, release := range []string{releases[0], releases[len(releases)-1]} {
		t.Run(release, func(t *testing.T) { upgrade(t, release) })
	}
}

func TestUpgrade_FromTheOtherReleasesLosesDoublesAndRefusesNothing(t *testing.T) {
	t.Parallel()
	releases := testenv.Releases(t, "..")
	for _, release := range releases[1 : len(releases)-1] {
		t.Run(release, func(t *testing.T) { upgrade(t, release) })
	}
}

// upgrade follows the steps of docs/upgrade.md while an application enqueues jobs.
func upgrade(t *testing.T, release string) {
	releases := testenv.Releases(t, "..")
	// Only daemons with the schema of the latest release can run alongside the new ones.
	together := exec.CommandContext(t.Context(), "git", "diff", "--quiet", release, releases[len(releases)-1], "--", "../migrations/0*.sql").Run() == nil
	locksOutbox := slices.Index(releases, release) < firstWithCursors
	last, next := labsOfTwoVersions(t, release)
	broker := testenv.NATSURL(t)
	relay := last.start("relay", "last-relay", broker)
	last.address(relay) // it has made the stream
	workers := []*process.Process{last.start("worker", "last-worker-1", broker), last.start("worker", "last-worker-2", broker)}
	last.address(workers[0])
	end := last.produce(together)
	last.eventually(1, `SELECT (count(*) > 500)::int FROM app.effect`)
	if !together {
		last.eventually(1, `SELECT (min(backend_start) < now() - interval '2 seconds')::int FROM pg_stat_activity
			WHERE datname = current_database() AND application_name LIKE 'jetbox relay%'`)
		const versionSQL = `SELECT max(version_id) FROM jetbox.migration`
		version := last.count(versionSQL)
		if out, err := next.invoke("migrate", "up"); err == nil || !strings.Contains(out, "daemons of an older release are running") || last.count(versionSQL) != version {
			t.Fatalf("migrate up did not refuse to run beside the old daemons: %v\n%s", err, out)
		}
		last.end(relay)
		for _, p := range workers {
			last.end(p)
		}
	}
	migrateBesideATransaction(t, last, next, locksOutbox)
	if together {
		workers = append(workers, last.start("worker", "last-worker-that-starts-again", broker))
		last.address(workers[2])
		last.verb("status")
	}
	next.address(next.start("relay", "next-relay", broker))
	for i, p := range workers {
		next.address(next.start("worker", fmt.Sprint("next-worker-", i), broker))
		if together {
			last.end(p)
		}
	}
	if together {
		last.end(relay)
	}

	sent, longest, err := end()
	if err != nil {
		t.Errorf("an INSERT was refused: %v", err)
	}
	next.handled(sent)
	next.eventually(0, `SELECT (SELECT count(*) FROM jetbox.failed_attempt) + (SELECT count(*) FROM jetbox.dead_letter)`)
	var slowest time.Duration
	next.scan(`SELECT max(processed_at - created_at) FROM jetbox.inbox JOIN jetbox.outbox USING (message_id)`, &slowest)
	t.Logf("%d messages; the longest INSERT took %v, the longest way from INSERT to effect %v", sent, longest, slowest)
	if longest > 5*time.Second || together && longest > 2*time.Second {
		t.Errorf("an INSERT took %v: it waited for the migration", longest)
	}
}

// migrateBesideATransaction migrates while an application's transaction, which has sent a message, stays open.
func migrateBesideATransaction(t *testing.T, last, next *lab, locksOutbox bool) {
	t.Helper()
	const open = 5 * time.Second
	release := last.hold(`INSERT INTO jetbox.outbox (subject, payload) VALUES ('a', '1')`)
	migrated := make(chan error, 1)
	go func() {
		out, err := next.invoke("migrate", "up")
		if err != nil {
			err = fmt.Errorf("%w: %s", err, out)
		}
		migrated <- err
	}()
	select {
	case err := <-migrated:
		release()
		if err != nil || locksOutbox {
			t.Fatalf("migrate up ended before the open transaction: %v", err)
		}
		return
	case <-time.After(open):
	}
	release()
	if err := <-migrated; err != nil {
		t.Fatal(err)
	}
}

// labsOfTwoVersions are two ways to the same servers, whose schema is the release's.
func labsOfTwoVersions(t *testing.T, release string) (last, next *lab) {
	t.Helper()
	binary := buildRelease(t, release)
	db := testenv.Database(t)
	testenv.Plain(t, db, "releases have troubles of their own with the settings of others")
	empty := newBareLabOn(t, db)
	empty.exec(`DROP SCHEMA jetbox CASCADE`)
	empty.binary = binary
	empty.verb("migrate", "up")
	last = newLabOn(t, db, testenv.NATSURL(t))
	successor := *last
	last.binary, successor.binary = binary, testenv.Jetbox(t)
	return last, &successor
}

// buildRelease returns the binary of a release, if this clone has its commit.
func buildRelease(t *testing.T, release string) string {
	t.Helper()
	if exec.CommandContext(t.Context(), "git", "cat-file", "-e", release+"^{commit}").Run() != nil {
		t.Skipf("this clone has no commit %s, so its daemons cannot run: clone jetbox whole", release)
	}
	return testenv.Cached(t, "jetbox-"+release, "jetbox", func(dir string) {
		run(t, ".", "git", "clone", "--quiet", "--shared", "--no-checkout", module(t), dir)
		run(t, dir, "git", "checkout", "--quiet", release)
		if goversion.Compare(runtime.Version(), "go1.27") >= 0 { // which cannot compile the JSON library of releases up to schema 361
			run(t, dir, "go", "get", "github.com/go-json-experiment/json@v1.27.2")
		}
		run(t, dir, "go", "build", "-ldflags=-s -w", "./cmd/jetbox")
	})
}

// end stops p as a deployment does. Postgres must have refused it nothing.
func (l *lab) end(p *process.Process) {
	l.t.Helper()
	if err := p.Stop(); err != nil {
		l.t.Error(err)
	}
	log, err := os.ReadFile(p.Log)
	if err != nil || strings.Contains(string(log), "SQLSTATE") {
		l.t.Errorf("%s had an error of Postgres: %v\n%s", p.Name, err, log)
	}
}

const (
	produceSQL = `INSERT INTO jetbox.outbox (subject, payload) VALUES ($1, json_build_object('n', $2::int))`
	// produceUniqueSQL makes each eighth message a unique one: these wait for their turn in jetbox.waiting.
	produceUniqueSQL = `
INSERT INTO jetbox.outbox (subject, payload, unique_key) VALUES ($1, json_build_object('n', $2::int), CASE WHEN $2 % 8 = 0 THEN $2::text END)`
)

// produce sends 500 messages a second until the returned function is called. That tells
// how many there were, and how long the slowest INSERT took.
func (l *lab) produce(unique bool) (end func() (sent int, longest time.Duration, err error)) {
	const producers, pause = 8, time.Second / 500
	sql := produceSQL
	if unique {
		sql = produceUniqueSQL
	}
	ctx, cancel := context.WithCancel(l.t.Context())
	l.t.Cleanup(cancel)
	var all errgroup.Group
	var sent [producers]int
	var longest [producers]time.Duration
	start := time.Now()
	for i := range producers {
		all.Go(func() error {
			for n := i; wait.Sleep(ctx, time.Until(start.Add(time.Duration(n)*pause))); n += producers {
				began := time.Now()
				if _, err := l.db.Exec(context.WithoutCancel(ctx), sql, l.prefix+".x", n); err != nil {
					return err
				}
				sent[i]++
				longest[i] = max(longest[i], time.Since(began))
			}
			return nil
		})
	}
	return func() (n int, slowest time.Duration, err error) {
		cancel()
		err = all.Wait()
		for i := range producers {
			n, slowest = n+sent[i], max(slowest, longest[i])
		}
		return n, slowest, err
	}
}

func module(t *testing.T) string {
	t.Helper()
	dir, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

func run(t *testing.T, dir, name string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %v\n%s", cmd, err, out)
	}
}
