package integration_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// execute runs a program in dir, and returns its output.
func execute(t *testing.T, dir string, env []string, command ...string) (string, error) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), env...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func mustExecute(t *testing.T, dir string, env []string, command ...string) string {
	t.Helper()
	out, err := execute(t, dir, env, command...)
	if err != nil {
		t.Fatalf("%s: %v\n%s", strings.Join(command, " "), err, out)
	}
	return out
}

// application is one of the test applications in packages/, which all define the same jobs.
type application struct {
	work, enqueue []string // commands; enqueue is nil for Django
	env           []string
	prefix        string // of the subjects
}

// deployment is an application with a database of its own.
type deployment struct {
	*lab
	app application
}

func deploy(t *testing.T, app application) *deployment {
	t.Helper()
	return deployOn(newBareLab(t), app)
}

func deployOn(l *lab, app application) *deployment {
	t, d := l.t, &deployment{l, app}
	t.Helper()
	// The tests count attempts, and a Python pool would use one on each connection that has timed out.
	d.exec(`ALTER DATABASE ` + pgx.Identifier{d.db.Config().ConnConfig.Database}.Sanitize() + ` RESET idle_session_timeout`)
	d.exec(`CREATE TABLE effect (id bigserial PRIMARY KEY, step text NOT NULL, key text, n int NOT NULL)`)
	wrapper := filepath.Join(d.dir, "jetbox")
	script := fmt.Sprintf("#!/bin/sh\necho $$ >%q/child-of-$PPID\nexec %q \"$@\"\n", d.dir, d.jetbox())
	mustExecute(t, d.dir, nil, "sh", "-c", `printf %s "$1" >jetbox && chmod +x jetbox`, "-", script) // a file that this process has written may be busy
	d.env = append([]string{
		"DATABASE_URL=" + d.url, "JETBOX_BINARY=" + wrapper, "NATS_URL=", "TMPDIR=" + d.dir,
		`CONFIG={"relay": {"lease": "1s"}, "worker": {"retry_delay": "100ms", "ack_wait": "2s"}}`,
	}, app.env...)
	return d
}

// replica starts a worker process, and waits until it is ready.
func (d *deployment) replica(name string, command ...string) *process.Process {
	d.t.Helper()
	if command == nil {
		command = d.app.work
	}
	p := &process.Process{
		Name: name, Executable: command[0], Args: command[1:], Env: append(os.Environ(), d.env...), Log: filepath.Join(d.dir, name+".log"),
	}
	d.t.Cleanup(func() {
		if err := p.Stop(); err != nil {
			d.t.Error(err)
		}
		if d.t.Failed() {
			d.t.Log(p.Tail())
		}
	})
	d.launch(p)
	return p
}

// launch starts p, and waits until it is ready or has exited.
func (d *deployment) launch(p *process.Process) {
	d.t.Helper()
	const ready = "the dashboard is at http://127.0.0.1:"
	before := d.logged(p, ready)
	if err := p.Start(); err != nil {
		d.t.Fatal(err)
	}
	testenv.Eventually(d.t, p.Name+" to be ready", func() bool { return d.logged(p, ready) > before || hasEnded(p) })
}

// logged returns how often text occurs in the output of all runs of p.
func (d *deployment) logged(p *process.Process, text string) int {
	d.t.Helper()
	log, err := os.ReadFile(p.Log)
	if err != nil && !os.IsNotExist(err) {
		d.t.Fatal(err)
	}
	return strings.Count(string(log), text)
}

func hasEnded(p *process.Process) bool {
	select {
	case <-p.Ended():
		return true
	default:
		return false
	}
}

// child returns the jetbox process that p has started.
func (d *deployment) child(p *process.Process) *os.Process {
	d.t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("%s/child-of-%d", d.dir, p.PID()))
	if err != nil {
		d.t.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		d.t.Fatal(err)
	}
	child, err := os.FindProcess(pid)
	if err != nil {
		d.t.Fatal(err)
	}
	return child
}

// send enqueues a job, and returns its ID.
func (d *deployment) send(job, payload string) string {
	d.t.Helper()
	return testenv.Value[string](d.t, d.db, `SELECT jetbox.enqueue($1::text, $2::json)::text`, d.app.prefix+job, payload)
}

// await waits until a query returns the text want.
func (d *deployment) await(want, sql string, args ...any) {
	d.t.Helper()
	got := ""
	defer func() {
		if got != want {
			d.t.Logf("the last result was %q", got)
		}
	}()
	testenv.Eventually(d.t, fmt.Sprintf("%q from %.90s", want, sql), func() bool {
		got = testenv.Value[string](d.t, d.db, `SELECT coalesce((`+sql+`)::text, '')`, args...)
		return got == want
	})
}

// cli runs a jetbox command on the deployment's database.
func (d *deployment) cli(args ...string) string {
	d.t.Helper()
	return mustExecute(d.t, d.dir, d.env, append([]string{d.jetbox()}, args...)...)
}
