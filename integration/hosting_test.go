package integration_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/migrations"
)

const (
	jetboxSessionsSQL = `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name ~ '^jetbox (up|relay|member)'`
	routesSQL         = `SELECT count(*) FROM jetbox.live_route WHERE route = $1`
	numberedJobsSQL   = `INSERT INTO jetbox.outbox (subject, key, payload) SELECT $1, i::text, json_build_object('n', i) FROM generate_series(1, $2) i`
)

// newDefaultPostgresLab returns a lab on a server of its own, which has the default settings.
func newDefaultPostgresLab(t *testing.T) *lab {
	t.Helper()
	db, err := pgxpool.New(t.Context(), testenv.OwnPostgres(t, t.TempDir()).URL())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(db.Close)
	if _, err := migrations.Up(t.Context(), db.Config().ConnConfig); err != nil {
		t.Fatal(err)
	}
	return newBareLabOn(t, db)
}

// useOrdinaryRole makes the lab's processes connect as a new role, to which connection limits apply.
func (l *lab) useOrdinaryRole() (role string) {
	l.t.Helper()
	role = "hosted_" + strings.ToLower(l.prefix)
	l.exec(`CREATE ROLE ` + role + ` LOGIN PASSWORD 'secret' IN ROLE jetbox_relay, jetbox_worker, jetbox_api, jetbox_producer`)
	l.t.Cleanup(func() { l.exec(`DROP ROLE ` + role) })
	u, err := url.Parse(l.url)
	if err != nil {
		l.t.Fatal(err)
	}
	u.User = url.UserPassword(role, "secret")
	l.url = u.String()
	return role
}

func (l *lab) startAdvertising(name, address string) *process.Process {
	l.t.Helper()
	return l.start("up", name, "", "--data-dir", filepath.Join(l.dir, name), "--advertise", address)
}

func TestUp_IsolatedReplicasHoldFewConnectionsAndNeedNoMore(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newBareLab(t)
	testenv.Plain(t, l.db, "a session that times out could not be replaced")
	operator := []string{"DATABASE_URL=" + l.url, "NATS_URL="}
	role := l.useOrdinaryRole()
	var calls atomic.Int32
	endpoint := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { calls.Add(1) }))
	t.Cleanup(endpoint.Close)
	l.write(fmt.Sprintf(`
relay: {lease: 30s}
subjects: [{subject: jobs.ordered, ordered: true}]
worker: {max_attempts: 1, queues: {far: {}}, handlers: [{subject: jobs.near, http: %q}, {subject: jobs.ordered, http: %[1]q, queue: far}]}`, endpoint.URL))
	l.env = []string{"JETBOX_QUEUES=default"}
	l.startAdvertising("leader", testenv.UnreachableAddress(t))
	l.eventually(1, routesSQL, "local")
	l.env = []string{"JETBOX_QUEUES=far"}
	l.startAdvertising("follower", testenv.UnreachableAddress(t))
	l.eventually(1, routesSQL, "postgres")
	status := mustExecute(t, l.dir, operator, l.jetbox(), "status")
	if !regexp.MustCompile(`(?m) postgres$`).MatchString(status) || strings.Contains(status, "unreachable") {
		t.Errorf("status does not show a working route through Postgres:\n%s", status)
	}

	l.exec(numberedJobsSQL, "jobs.near", 50)
	l.exec(numberedJobsSQL, "jobs.ordered", 50)
	l.eventually(100, `SELECT count(*) FROM jetbox.inbox`)
	l.eventually(7+3, jetboxSessionsSQL+` AND (SELECT pg_sleep(0.25)) IS NOT NULL`) // this wait is long, so poll slowly

	l.exec(`ALTER ROLE ` + role + ` CONNECTION LIMIT 0`)
	l.exec(numberedJobsSQL, "jobs.near", 100)
	l.exec(numberedJobsSQL, "jobs.ordered", 100)
	l.eventually(300, `SELECT count(*) FROM jetbox.inbox`)
	if dead := l.count(`SELECT count(*) FROM jetbox.dead_letter`); dead > 0 || calls.Load() != 300 {
		t.Errorf("%d calls and %d dead letters for 300 jobs with one attempt each", calls.Load(), dead)
	}
}

func TestStdio_LogsOnlyAFewLinesInAStartOrRestart(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newBareLab(t)
	for range 2 {
		p := startParent(l, hello)
		l.exec(`SELECT jetbox.enqueue('jobs.any', '{}')`)
		p.say(`{"type": "done", "call": %v}`, p.hear("job")["call"])
		p.say(`{"type": "stop"}`)
		if err := p.cmd.Wait(); err != nil {
			t.Fatal(err)
		}
		log := strings.Join(regexp.MustCompile(`.*INFO.*\n`).FindAllString(p.stderr.String(), -1), "")
		log = regexp.MustCompile(`.*waiting for a relay.*\n`).ReplaceAllString(log, "") // an overloaded machine starts slowly
		if n := strings.Count(log, "\n"); n == 0 || n > 5 || strings.Contains(log, "stream") || strings.Contains(log, "epoch") {
			t.Errorf("the log is:\n%s", &p.stderr)
		}
	}
}

func TestNodePackage_SixteenIsolatedWorkersFinishABurstOnADefaultPostgres(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	const workers, jobs = 16, 600
	app := nodeApplication(buildNodeTests(t), "shop", "pg")
	l := newDefaultPostgresLab(t)
	l.eventually(100, `SELECT current_setting('max_connections')::int`)
	l.useOrdinaryRole()
	// The jobs are slow enough for the workers together to want more connections than there are.
	l.exec(`CREATE TABLE effect (step text, key text, n int, delay text DEFAULT pg_sleep(0.3)); GRANT INSERT ON effect TO PUBLIC`)
	var all []*process.Process
	t.Cleanup(func() {
		for i := range all { // the leader is last, which saves fifteen failovers
			p := all[len(all)-1-i]
			if err := p.Stop(); err != nil || t.Failed() {
				t.Errorf("%s: %v\n%s", p.Name, err, p.Tail())
			}
		}
	})
	for i := range workers {
		p := &process.Process{Name: fmt.Sprint("worker-", i), Executable: app.work[0], Args: app.work[1:], Env: append(os.Environ(),
			"DATABASE_URL="+l.url, "JETBOX_BINARY="+l.jetbox(), "NATS_URL=", "TMPDIR="+l.dir, "JETBOX_ADVERTISE="+testenv.UnreachableAddress(t),
			`CONFIG={"relay": {"lease": "30s"}}`)}
		p.Log = filepath.Join(l.dir, p.Name+".log")
		if err := p.Start(); err != nil {
			t.Fatal(err)
		}
		all = append(all, p)
		l.eventually(i+1, `SELECT count(*) FROM jetbox.live_route, pg_sleep(0.1)`)
	}
	l.eventually(workers-1, routesSQL, "postgres")
	l.exec(`CREATE TABLE failure AS TABLE jetbox.failed_attempt;
		CREATE FUNCTION keep() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.failure SELECT NEW.*; RETURN NULL; END';
		CREATE TRIGGER keep AFTER INSERT OR UPDATE ON jetbox.failed_attempt FOR EACH ROW EXECUTE FUNCTION keep()`)

	l.exec(`SELECT jetbox.enqueue('jobs.act', json_build_object('action', 'quiet', 'n', i)) FROM generate_series(1, $1) i`, jobs)
	for done := 100; done <= jobs; done += 100 { // on a busy machine, the whole burst can take longer than one wait
		l.eventually(done, `SELECT least(count(*), $1) FROM jetbox.inbox, pg_sleep(0.2)`, done)
	}
	t.Log("recorded:", testenv.Value[[]string](t, l.db, `SELECT ARRAY (SELECT concat(count(*), ' ', kind) FROM failure GROUP BY kind)`))
	failures := l.count(`SELECT count(*) FROM failure WHERE attempt > 1 OR kind NOT IN ('deferred', 'blocked', 'suspected')`) // these use no attempt
	if effects := l.count(`SELECT count(*) FROM effect`); effects != jobs || failures > 0 {
		t.Errorf("%d jobs had %d effects, and used %d further attempts", jobs, effects, failures)
	}
}
