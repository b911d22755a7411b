package main

import (
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestUp_NeedsNothingButADirectory(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("starts a Postgres of its own")
	}
	dir := t.TempDir()
	p := launch(t, vars{"JETBOX_DATA_DIR": dir}, "up")
	url := p.address(t)
	testenv.Eventually(t, "readiness", func() bool { code, _ := get(t, url+"/readyz"); return code == http.StatusOK })

	if log := p.stderr.String(); strings.Contains(log, "not found") || strings.Contains(log, "session ended") {
		t.Errorf("the first start says %s, want nothing about a stream that the relay was about to make", log)
	}

	info, err := os.Stat(envFile(dir))
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("jetbox.env = %v, %v, want a file only its owner can read", info, err)
	}
	dsn, err := fromEnvFile("DATABASE_URL", dir)
	if err != nil {
		t.Fatal(err)
	}
	watchEndings(t, dsn)
	if code, stdout, stderr := invoke(t, vars{}, "status", "--data-dir", dir); code != exitOK || !strings.Contains(stdout, "worker") {
		t.Errorf("status = %d %q %q, want the worker's line", code, stdout, stderr)
	}

	if got := succeed(t, vars{}, "migrate", "status", "--data-dir", dir); !strings.Contains(got, "applied  00018") {
		t.Errorf("migrate status = %q, want that of the running up", got)
	}
	if got := succeed(t, vars{}, "doctor", "--json", "--data-dir", dir); got != `{"level":"ok","check":"all","found":"no problems found"}`+"\n" {
		t.Errorf("doctor = %s, want it to say that all is well", got)
	}

	wrong := vars{"DATABASE_URL": regexp.MustCompile(`:[^:]*@(.*)\?.*`).ReplaceAllString(dsn, ":wrong@$1")}
	if code, _, stderr := invoke(t, wrong, "status"); code != exitFailure || strings.Contains(stderr, "tls") || !strings.Contains(stderr, "password authentication failed") {
		t.Errorf("status with a wrong password = %d %q, want %d and that cause alone", code, stderr, exitFailure)
	}
	if code, _, stderr := invoke(t, vars{"JETBOX_DATA_DIR": dir, "HTTP_ADDR": "0"}, "up"); code != exitFailure || !strings.Contains(stderr, "already using the data directory "+dir) {
		t.Errorf("a second up = %d %q, want %d and the directory", code, stderr, exitFailure)
	}
	killed, err := os.ReadFile(envFile(dir))
	if err != nil {
		t.Fatal(err)
	}

	if code := p.stop(); code != exitOK {
		t.Errorf("up ended with %d, want %d", code, exitOK)
	}
	if _, err := os.Stat(envFile(dir)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("jetbox.env = %v, want it gone with the servers", err)
	}
	code, _, stderr := invoke(t, vars{}, "status", "--data-dir", dir)
	if code != exitUsage || !strings.Contains(stderr, "no jetbox up is running in "+dir) {
		t.Errorf("status = %d %q, want %d and the directory", code, stderr, exitUsage)
	}
	if err := os.WriteFile(envFile(dir), killed, 0o600); err != nil { // a killed process removes nothing
		t.Fatal(err)
	}
	if code, _, stderr := invoke(t, vars{}, "status", "--data-dir", dir); code != exitUnreachable || !strings.Contains(stderr, "is no longer running: start it again") {
		t.Errorf("status after a kill = %d %q, want %d and what to do", code, stderr, exitUnreachable)
	}
}

// Whoever stops the first start has what they wanted, and can start again.
func TestUp_EndsWellWhenItsStartIsStopped(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("starts a Postgres of its own")
	}
	dir := t.TempDir()
	for _, at := range []string{"starting a private Postgres", "the database is at schema version"} {
		p := launch(t, vars{"JETBOX_DATA_DIR": dir}, "up")
		testenv.Within(t, commandTimeout, at, func() bool { return strings.Contains(p.stderr.String(), at) })
		if code := p.stop(); code != exitOK || strings.Contains(p.stderr.String(), "jetbox:") {
			t.Errorf("up stopped at %q = %d %q, want %d and no error", at, code, p.stderr.String(), exitOK)
		}
	}
	p := launch(t, vars{"JETBOX_DATA_DIR": dir}, "up")
	url := p.address(t)
	testenv.Eventually(t, "readiness", func() bool { code, _ := get(t, url+"/readyz"); return code == http.StatusOK })
}

func TestUp_ExitsWithAnErrorIfItsPrivatePostgresStops(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	dir := t.TempDir()
	p := launch(t, vars{"JETBOX_DATA_DIR": dir}, "up")
	p.wantCode = exitFailure
	url := p.address(t)
	testenv.Eventually(t, "readiness", func() bool { code, _ := get(t, url+"/readyz"); return code == http.StatusOK })
	file, err := os.ReadFile(filepath.Join(dir, "postgres", "postmaster.pid"))
	var pid int
	_, scanErr := fmt.Sscan(string(file), &pid)
	postmaster, findErr := os.FindProcess(pid)
	if err := errors.Join(err, scanErr, findErr); err != nil {
		t.Fatal(err)
	}
	if err := postmaster.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	testenv.Eventually(t, "the error", func() bool { return strings.Contains(p.stderr.String(), "the private Postgres has exited") })
}

// The private Postgres is there only while up runs.
func TestUp_WaitsForAFunctionThatIsCreatedAfterItsStart(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("starts a Postgres of its own")
	}
	dir := t.TempDir()
	file := filepath.Join(dir, "jetbox.yaml")
	if err := os.WriteFile(file, []byte("worker:\n  handlers:\n    - {subject: jobs.shout, sql: public.shout}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	p := launch(t, vars{"JETBOX_DATA_DIR": filepath.Join(dir, "data")}, "up", "--config", file)
	testenv.Eventually(t, "the warning", func() bool {
		return strings.Contains(p.stderr.String(), "worker is waiting for") && strings.Contains(p.stderr.String(), "public.shout(jetbox.message) does not exist")
	})
	const missing = "SQL function public.shout(jetbox.message) does not exist"
	if _, body := get(t, p.address(t)+"/readyz"); !strings.Contains(body, missing) {
		t.Errorf("readyz = %s, want the function's name", body)
	}
	succeed(t, vars{}, "send", "--data-dir", filepath.Join(dir, "data"), "jobs.shout", "1")
	testenv.Eventually(t, "the function's name in status", func() bool {
		got := succeed(t, vars{}, "status", "--data-dir", filepath.Join(dir, "data"), "--config", file)
		return strings.Contains(got, missing) && !strings.Contains(got, "Start a worker")
	})
	dsn, err := fromEnvFile("DATABASE_URL", filepath.Join(dir, "data"))
	if err != nil {
		t.Fatal(err)
	}
	db, err := pgxpool.New(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	execute(t, db, `CREATE FUNCTION public.shout(m jetbox.message) RETURNS json LANGUAGE sql AS 'SELECT m.payload'`)
	if got := succeed(t, vars{}, "send", "--data-dir", filepath.Join(dir, "data"), "--wait", "20s", "jobs.shout", "1"); !strings.Contains(got, "done") {
		t.Errorf("send = %s, want it done", got)
	}
}

func TestUp_EndsWithTheErrorAloneIfItsWorkerOrRelayRefusesToStart(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for want, text := range map[string]string{
		"jetbox: inbox: prepare the worker: SQL function public.shout(jetbox.message) does not exist": "worker: {handlers: [{subject: jobs.a, sql: public.shout}]}",
		"jetbox: outbox: set up the streams: stream configuration: stream BILLING has subjects":       "",
	} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			broker := testenv.OwnNATS(t).URL()
			js, err := jetstream.New(testenv.Dial(t, broker))
			if err == nil {
				_, err = js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "BILLING", Subjects: []string{"jobs.invoice"}})
			}
			if err != nil {
				t.Fatal(err)
			}
			v := vars{"DATABASE_URL": dsn(testenv.EmptyDatabase(t)), "NATS_URL": broker, "HTTP_ADDR": "127.0.0.1:0"}
			code, _, stderr := invoke(t, v, "up", "--config", yaml(t, text))
			if code != exitUsage || strings.Contains(stderr, "jetbox is up") || !strings.Contains(stderr, want) {
				t.Errorf("up = %d %s, want %d and this error alone", code, stderr, exitUsage)
			}
		})
	}
}
