package main

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

const fleetYAML = `
subjects:
  - {subject: jobs.ordered, ordered: true}
  - {subject: jobs.limited, at_once: 1}
schedules:
  - {name: beat, cron: "@every 1s", subject: jobs.beat, payload: "{}"}
worker:
  handlers:
    - {subject: jobs.asks, sql: public.work, answers: later, timeout: 5m, then: jobs.answered}
    - {subject: "jobs.>", sql: public.work}
`

const fleetSQL = `
CREATE TABLE done (place int GENERATED ALWAYS AS IDENTITY, subject text, key text, n int, at timestamptz DEFAULT clock_timestamp());
CREATE FUNCTION work(m jetbox.message) RETURNS void LANGUAGE sql AS $$
	INSERT INTO done (subject, key, n) VALUES (m.subject, m.key, (m.payload->>'n')::int);
	SELECT pg_sleep(CASE WHEN m.subject = 'jobs.limited' THEN 0.02 ELSE 0.001 END);
$$`

// ups is a group of jetbox up processes that share a database and a jetbox.yaml.
type ups struct {
	t         *testing.T
	db        *pgxpool.Pool
	dir, file string
	running   map[string]*exec.Cmd
}

// newUps creates the database and the handler's function, but starts no process.
func newUps(t *testing.T) *ups {
	t.Helper()
	if testing.Short() {
		t.Skip("restarts processes")
	}
	f := &ups{t, testenv.Database(t), t.TempDir(), "", map[string]*exec.Cmd{}}
	execute(t, f.db, fleetSQL)
	f.file = filepath.Join(f.dir, "jetbox.yaml")
	if err := os.WriteFile(f.file, []byte(fleetYAML), 0o600); err != nil {
		t.Fatal(err)
	}
	return f
}

// start starts the named process with additional environment variables.
func (f *ups) start(name string, environ ...string) *exec.Cmd {
	f.t.Helper()
	up := exec.Command(os.Args[0], "up", "--data-dir", filepath.Join(f.dir, name), "--config", f.file)
	up.Env = append(vars{"JETBOX_IS_THIS_TEST": "1", "HTTP_ADDR": "127.0.0.1:0", "DATABASE_URL": dsn(f.db.Config().ConnConfig)}.environ(), environ...)
	var log output
	up.Stderr = &log
	up.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // for its own share of CPU time: see OWN_SESSION in the Makefile
	if err := up.Start(); err != nil {
		f.t.Fatal(err)
	}
	f.running[name] = up
	f.t.Cleanup(func() {
		if f.running[name] == up {
			f.stop(name)
		}
		if f.t.Failed() {
			f.t.Logf("%s:\n%s", name, log.String())
		}
	})
	return up
}

func (f *ups) stop(name string) {
	up := f.running[name]
	delete(f.running, name)
	_ = up.Process.Signal(syscall.SIGTERM) // the process may already have been killed
	_ = up.Wait()
}

// leader waits until a running process is the leader, and returns its name.
func (f *ups) leader() (leader string) {
	f.t.Helper()
	testenv.Eventually(f.t, "a leader", func() bool {
		owner := one[string](f.t, f.db, `SELECT coalesce((SELECT owner FROM jetbox.broker), '//')`)
		for name, up := range f.running {
			if strings.Split(owner, "/")[1] == fmt.Sprint(up.Process.Pid) {
				leader = name
			}
		}
		return leader != ""
	})
	return leader
}

// The processes are restarted one at a time, with or without NATS_URL, while messages keep arriving.
func TestUp_MovesToANATSApartAndBackUnderLoad(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	f := newUps(t)
	db := f.db
	apart := "NATS_URL=" + testenv.OwnNATS(t).URL()
	f.start("a")
	f.start("b")
	sent := 0
	send := func(times int) {
		for range times {
			execute(t, db, `INSERT INTO jetbox.outbox (subject, key, payload)
				SELECT s, 'k' || n % 3, json_build_object('n', $1 + n) FROM unnest('{jobs.ordered,jobs.plain}'::text[]) s, generate_series(0, 19) n ORDER BY n`, sent)
			sent += 20
			time.Sleep(50 * time.Millisecond)
		}
	}
	done := func() int {
		return one[int](t, db, `SELECT count(*) FROM done WHERE subject IN ('jobs.ordered', 'jobs.plain')`)
	}
	testenv.Eventually(t, "the first effects", func() bool { send(1); return done() > 0 })
	for _, environ := range [][]string{{apart}, nil} {
		for _, name := range []string{"a", "b"} {
			send(5)
			f.stop(name)
			f.start(name, environ...)
			send(5)
		}
		testenv.Eventually(t, "all effects", func() bool { return done() >= 2*sent })
	}
	if n := done(); n != 2*sent {
		t.Errorf("%d effects of %d messages", n, 2*sent)
	}
	if n := one[int](t, db, overtakenSQL); n != 0 {
		t.Errorf("%d ordered messages overtook one of their key", n)
	}
}

const overtakenSQL = `SELECT count(*) FROM (SELECT n < lag(n) OVER (PARTITION BY key ORDER BY place) AS late FROM done WHERE subject = 'jobs.ordered') d WHERE late`

// Each process has its own NATS server, so killing the leader also destroys its streams.
func TestUp_GoesOnWithOrderLimitsBatchesAnswersAndSchedulesAfterATakeover(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	f := newUps(t)
	db := f.db
	f.start("a")
	f.start("b")
	first := f.leader()

	var asks, report string
	// Some of these messages are enqueued before the failover, and some after it.
	for i := range 10 {
		execute(t, db, `INSERT INTO jetbox.outbox (subject, key, payload)
			SELECT s, 'k' || n % 3, json_build_object('n', $1 * 20 + n) FROM unnest('{jobs.ordered,jobs.limited,jobs.plain}'::text[]) s, generate_series(0, 19) n ORDER BY n`, i)
		if i == 4 {
			asks = one[string](t, db, `INSERT INTO jetbox.outbox (subject, payload) VALUES ('jobs.asks', '{}') RETURNING message_id`)
			report = one[string](t, db, `WITH m AS (INSERT INTO jetbox.outbox (subject, payload) SELECT 'jobs.member', '{}' FROM generate_series(1, 30) RETURNING message_id)
				SELECT jetbox.after(array_agg(message_id), 'jobs.report', '{}') FROM m`)
			testenv.Eventually(t, "the handler that asks", func() bool { return one[bool](t, db, `SELECT EXISTS (SELECT FROM jetbox.awaited)`) })
			if err := f.running[first].Process.Kill(); err != nil {
				t.Fatal(err)
			}
			f.stop(first)
		}
		time.Sleep(50 * time.Millisecond)
	}
	f.leader()
	execute(t, db, `SELECT jetbox.answer($1, '{"paid": true}')`, asks)
	testenv.Eventually(t, "all messages, the last one of the batch, and what follows the answer", func() bool {
		return one[int](t, db, `SELECT count(*) FROM done WHERE subject IN ('jobs.ordered', 'jobs.limited', 'jobs.plain')`) == 600 &&
			one[int](t, db, `SELECT count(*) FROM done WHERE subject IN ('jobs.report', 'jobs.answered')`) == 2
	})
	for what, sql := range map[string]string{
		"effects that happened twice":                     `SELECT count(*) FROM (SELECT FROM done WHERE subject <> 'jobs.beat' AND subject <> 'jobs.member' GROUP BY subject, n HAVING count(*) > 1) d`,
		"members that ran twice":                          `SELECT count(*) - 30 FROM done WHERE subject = 'jobs.member'`,
		"ordered messages that overtook one of their key": overtakenSQL,
		"reports before the last member":                  `SELECT count(*) FROM done r JOIN done m ON m.subject = 'jobs.member' AND m.place > r.place WHERE r.subject = 'jobs.report'`,
	} {
		if n := one[int](t, db, sql); n != 0 {
			t.Errorf("%s: %d, want none", what, n)
		}
	}
	if status := one[string](t, db, `SELECT status FROM jetbox.message_status($1)`, report); status != "done" {
		t.Errorf("the last message of the batch is %s, want done", status)
	}
	const longestGapSQL = `SELECT coalesce(max(extract(epoch FROM gap)), 0)::int FROM (SELECT at - lag(at) OVER (ORDER BY at) AS gap FROM done) d`
	if gap := one[int](t, db, longestGapSQL); gap > 20 {
		t.Errorf("nothing was done for %d s: the next process has to take over within seconds", gap)
	}
	beats := one[int](t, db, `SELECT count(*) FROM done WHERE subject = 'jobs.beat'`)
	testenv.Eventually(t, "the schedule", func() bool { return one[int](t, db, `SELECT count(*) FROM done WHERE subject = 'jobs.beat'`) > beats+1 })
}

// The stream is in memory, so all unfinished messages disappear from NATS when the only process stops.
func TestUp_SendsAgainWhatItsStreamInMemoryHasForgotten(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	f := newUps(t)
	if err := os.WriteFile(f.file, []byte("streams: [{name: JOBS, subjects: [jobs.>], storage: memory}]"+fleetYAML), 0o600); err != nil {
		t.Fatal(err)
	}
	const each = 100
	const sendSQL = `INSERT INTO jetbox.outbox (subject, key, payload)
		SELECT s, 'k' || n % 3, json_build_object('n', $1 + n) FROM unnest('{jobs.ordered,jobs.plain}'::text[]) s, generate_series(1, $2::int) n ORDER BY n`
	const doneSQL = `SELECT count(*) FROM done WHERE subject <> 'jobs.beat'`
	up := f.start("a")
	execute(t, f.db, sendSQL, 0, each)
	testenv.Eventually(t, "the first effects", func() bool { return one[int](t, f.db, doneSQL) == 2*each })

	locked, err := f.db.Begin(t.Context())
	if err == nil {
		_, err = locked.Exec(t.Context(), `LOCK TABLE done IN SHARE MODE`)
	}
	if err != nil {
		t.Fatal(err)
	}
	execute(t, f.db, sendSQL, each, each)
	testenv.Eventually(t, "the others in the stream", func() bool {
		return one[bool](t, f.db, `SELECT bool_and(state = 'sent') FROM jetbox.outbox_status WHERE subject = 'jobs.plain'`)
	})
	if err := errors.Join(up.Process.Kill(), locked.Rollback(t.Context())); err != nil {
		t.Fatal(err)
	}
	f.stop("a")
	f.start("a")
	testenv.Eventually(t, "all effects", func() bool { return one[int](t, f.db, doneSQL) >= 4*each })
	if n := one[int](t, f.db, `SELECT count(DISTINCT (subject, n)) FROM done WHERE subject <> 'jobs.beat'`); n != 4*each {
		t.Errorf("%d of %d messages have an effect", n, 4*each)
	}
	if n := one[int](t, f.db, doneSQL); n != 4*each {
		t.Errorf("%d effects of %d messages", n, 4*each)
	}
	if n := one[int](t, f.db, overtakenSQL); n != 0 {
		t.Errorf("%d ordered messages overtook one of their key", n)
	}
}

// This tests a deployment in which jetbox api runs next to a Go program that embeds jetbox but has no HTTP port.
func TestAPI_ReachesTheNATSInsideAnotherProcess(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	f := newUps(t)
	f.start("a")
	f.leader()
	url := launch(t, vars{"DATABASE_URL": dsn(f.db.Config().ConnConfig)}, "api", "--local-port").address(t)
	testenv.Eventually(t, "a dashboard that knows the workers", func() bool {
		code, page := get(t, url+"/")
		return code == http.StatusOK && strings.Contains(page, "JOBS") && !strings.Contains(page, "NATS is unreachable")
	})
}

func TestUp_LeavesALeaderWhoseDiskIsLost(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	f := newUps(t)
	f.start("a")
	f.start("b")
	first := f.leader()
	testenv.Eventually(t, "the first effect", func() bool {
		execute(t, f.db, `INSERT INTO jetbox.outbox (subject, payload) VALUES ('jobs.plain', '{"n": 0}')`)
		return one[bool](t, f.db, `SELECT EXISTS (SELECT FROM done)`)
	})
	// Replace the leader's data directory with a file, so that the process cannot recreate the directory.
	dir := filepath.Join(f.dir, first)
	if err := errors.Join(os.Rename(dir, dir+".lost"), os.WriteFile(dir, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	// NATS can still write to the file that it has open, but needs a new file after 8 MB of messages.
	execute(t, f.db, `INSERT INTO jetbox.outbox (subject, payload) SELECT 'jobs.large', json_build_object('n', n, 'x', repeat('x', 800000)) FROM generate_series(1, 20) n`)
	testenv.Eventually(t, "all effects", func() bool {
		return one[int](t, f.db, `SELECT count(DISTINCT n) FROM done WHERE subject = 'jobs.large'`) == 20
	})
	testenv.Eventually(t, "another leader", func() bool { return f.leader() != first })
}

// The systemd unit in the manual uses a data directory that the user's commands do not know about.
func TestCommands_FindTheNATSOfAJetboxUpInItsDatabase(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	f := newUps(t)
	f.start("a")
	v := vars{"DATABASE_URL": dsn(f.db.Config().ConnConfig)}
	testenv.Eventually(t, "a worker that status sees", func() bool {
		code, stdout, _ := invoke(t, v, "status")
		return code == exitOK && strings.Contains(stdout, "workers         listening") && !strings.Contains(stdout, "NATS is unreachable")
	})
}

func TestCommands_ReachTheEmbeddedNATSWithTheOperatorsRoleAlone(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	f := newUps(t)
	f.start("a")
	v := vars{"DATABASE_URL": dsn(f.db.Config().ConnConfig) + "&options=-crole%3Djetbox_operator"}
	testenv.Eventually(t, "a worker that status sees", func() bool {
		_, stdout, _ := invoke(t, v, "status", "--json")
		return regexp.MustCompile(`"requests": ?[1-9]`).MatchString(stdout)
	})
	if _, stdout, _ := invoke(t, v, "doctor", "--json"); strings.Contains(stdout, `"check":"nats`) {
		t.Errorf("doctor = %s, want no finding about NATS", stdout)
	}
	for _, tt := range []struct{ command, want string }{{"pause", "true"}, {"resume", "false"}} {
		succeed(t, v, tt.command, "consumer")
		testenv.Eventually(t, "the effect of "+tt.command, func() bool {
			return regexp.MustCompile(`"paused": ?` + tt.want).MatchString(succeed(t, v, "status", "--json"))
		})
	}
}
