package integration_test

import (
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// taskBehavior is a task in packages/python/tests/djangoshop/tasks/modes.py, and its outcome in both threads and processes.
type taskBehavior struct {
	claim, task, payload string
	times                int
	want                 string // a pattern for the number of effects, the state, and the result or a dead letter's attempts
	inProcesses          string // a pattern for the output of jetbox show, because only a process can interrupt a task
}

var taskBehaviors = []taskBehavior{
	{"it has the setup of the entry point and the receivers of the URLconf", "setup", `{}`, 1, `^0 done \["manage.py", "booked"\]`, ""},
	{"it keeps its thread's cache client but no context variable", "reuse", `{}`, 5, `^0 done \[true, null\]`, ""},
	{"the settings give it options", "from_a_library", `{}`, 1, `^0 dead 2`, ""},
	{"an atomic block that it leaves open fails only that attempt", "leave_a_block_open", `{}`, 3, `^1 done`, ""},
	{"its cursors end with its transaction", "keep_a_cursor", `{}`, 1, `^1 done`, ""},
	{"finally runs after a timeout", "cleanup", `{"blocked_in": "sleep"}`, 1, `^1 `, `(?s)time.sleep\(_SLOW\).*Interrupted`},
	{"it can use SQL after a timeout in SQL", "cleanup", `{"blocked_in": "sql"}`, 1, `^1 `, `(?s)pg_sleep.*Interrupted`},
	{"it fails if it has hidden an interruption", "swallow", `{}`, 1, `^0 `, `(?s)is dead.*Interrupted`},
	{"finally runs in a coroutine", "async_cleanup", `{}`, 1, `^1 `, `(?s)asyncio.sleep\(_SLOW\).*CancelledError`},
}

func TestDjango_ATaskHasTheSameEffectsInAProcessAsInAThread(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	p := installPythonPackage(t)
	for mode, flag := range map[string]string{"threads": "--concurrency=4", "processes": "--processes=2"} {
		app := p.django(python)
		app.work, app.prefix = []string{python, p.dir + "djangoshop/manage.py", "jetbox", flag}, app.prefix+"modes."
		check(t, mode, app, claims{
			"BehavesAsTheTableSays":                    func(d *deployment) { d.behavesAsTheTableSays(mode == "processes") },
			"EndsATasksSQLBeforeItsRetry":              func(d *deployment) { d.endsATasksSQLBeforeItsRetry(mode == "processes") },
			"HoldsNoOtherTaskAndLeavesNoCommandBehind": (*deployment).holdsNoOtherTaskAndLeavesNoCommandBehind,
		})
	}
}

func (d *deployment) outcomeOf(id string) string {
	d.t.Helper()
	d.await("true", `SELECT state IN ('done', 'dead') FROM jetbox.job_status(ARRAY[$1::uuid])`, id)
	return testenv.Value[string](d.t, d.db, `SELECT concat_ws(' ', (SELECT count(*) FROM effect WHERE step LIKE '%' || $1), state, result::jsonb, attempts)
		FROM jetbox.job_status(ARRAY[$1::uuid])`, id)
}

func (d *deployment) behavesAsTheTableSays(inProcesses bool) {
	worker := d.replica("worker")
	d.send("escape", `{}`)
	d.awaitOutput(worker, "outside the task's transaction")
	sent := map[string]taskBehavior{}
	for _, b := range taskBehaviors {
		for range b.times {
			sent[d.send(b.task, b.payload)] = b
		}
	}
	for id, b := range sent {
		if got := d.outcomeOf(id); !regexp.MustCompile(b.want).MatchString(got) {
			d.t.Errorf("%s: got %s, want %s", b.claim, got, b.want)
		}
		if inProcesses && b.inProcesses != "" {
			if shown := d.cli("show", id); !regexp.MustCompile(b.inProcesses).MatchString(shown) {
				d.t.Errorf("%s: jetbox show lacks %s:\n%s", b.claim, b.inProcesses, shown)
			}
		}
	}
}

func (d *deployment) endsATasksSQLBeforeItsRetry(inProcesses bool) {
	d.replica("worker")
	payloads := []string{`{"seconds": 0}`}
	if inProcesses { // a thread would wait for the first statement, and a crash would end the worker
		payloads = []string{`{"seconds": 600}`, `{"seconds": 600, "crash": true}`}
	}
	for _, payload := range payloads {
		if got := d.outcomeOf(d.send("overlap", payload)); !strings.HasPrefix(got, "0 done 0") {
			d.t.Errorf("with %s: got %s, want a retry that has seen no statement of the first attempt", payload, got)
		}
	}
}

func (d *deployment) holdsNoOtherTaskAndLeavesNoCommandBehind() {
	busy := d.replica("busy")
	commands := []string{d.processOf(busy, d.send("command", `{}`)), d.processOf(busy, d.send("command", `{}`))}
	for range 6 {
		d.send("setup", `{}`)
	}
	d.replica("idle")
	d.eventually(6, `SELECT count(*) FROM jetbox.inbox`)

	d.cli("pause", "consumer", "worker-bulk") // so that the other worker does not start the commands again
	if err := syscall.Kill(-busy.PID(), syscall.SIGKILL); err != nil {
		d.t.Fatal(err)
	}
	if err := busy.Stop(); err == nil {
		d.t.Error("the worker has exited normally, although it was killed")
	}
	for _, pid := range commands {
		d.awaitExitOf(pid)
	}
}

func TestDjango_NamesAnUnsupportedBackport(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	p := installPythonPackage(t)
	out, err := execute(t, p.dir, p.env, ltsPython(t), "old_backport.py")
	if err == nil || !strings.Contains(out, "(jetbox.E002) jetbox needs django-tasks 0.9 or newer, but 0.8.1 is installed") {
		t.Errorf("manage.py check: %v\n%s", err, out)
	}
}

func TestPythonPackage_RunsOnPython314(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	interpreter := os.Getenv("TEST_PYTHON_314")
	if interpreter == "" {
		t.Skip("set TEST_PYTHON_314 to an interpreter that has the packages in packages/python/environment-314.yml")
	}
	p := installPythonPackage(t)
	check(t, "django", p.django(interpreter, "--processes", "2"), adapterClaims, claims{"EvaluatesAnnotationsLazily": func(d *deployment) {
		runSuite(d.t, p.dir, d.env, interpreter, "-m", "unittest", "lazy_annotations", "test_calls", "test_types")
	}})
}
