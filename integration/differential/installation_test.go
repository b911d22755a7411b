package differential

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// installation is a database, its jetbox processes, and the services that their handlers call.
type installation struct {
	name        string
	disturbed   bool
	binary, dir string
	databaseURL string
	db          *pgxpool.Pool
	endpoint    *endpoint
	endpointURL string

	leader, standby *up // nil if there is no such process
	processes       int // the number of processes started so far

	round   int
	crashed map[int]bool // for each round, whether a process was killed in either installation
	days    int          // the number of simulated days that have passed
}

// newInstallation creates an empty database and a subdirectory of dir. It does not start jetbox; the action install does.
func newInstallation(t *testing.T, binary, dir string, disturbed bool) *installation {
	t.Helper()
	in := &installation{name: "undisturbed", disturbed: disturbed, binary: binary, crashed: map[int]bool{}}
	if disturbed {
		in.name = "disturbed"
	}
	in.dir = filepath.Join(dir, in.name)
	if err := os.Mkdir(in.dir, 0o700); err != nil {
		t.Fatal(err)
	}
	db := testenv.EmptyDatabase(t) // the binary under test creates its own version of the schema
	in.databaseURL = (&url.URL{
		Scheme: "postgres", User: url.UserPassword(db.User, db.Password),
		Host: net.JoinHostPort(db.Host, strconv.Itoa(int(db.Port))), Path: db.Database, RawQuery: "sslmode=disable",
	}).String()
	// The test's own sessions override the database's strict settings, because the machine may be busy.
	const settings = "&pool_max_conns=1&statement_timeout=0&idle_session_timeout=0&default_transaction_isolation=read%20committed"
	var err error
	if in.db, err = pgxpool.New(t.Context(), in.databaseURL+settings); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(in.db.Close)
	in.endpoint = &endpoint{log: in.path(callLog), running: map[string]int{}, broken: map[string]bool{}}
	server := httptest.NewServer(in.endpoint.routes(t))
	t.Cleanup(server.Close)
	in.endpointURL = server.URL
	t.Cleanup(func() {
		if err := stop(context.Background(), in); err != nil {
			t.Error(err)
		}
	})
	return in
}

// install creates the schema, the application and jetbox.yaml, and starts jetbox.
func install(ctx context.Context, in *installation) error {
	if err := in.configure(workloadSubjects); err != nil {
		return err
	}
	if err := os.WriteFile(in.path(callLog), nil, 0o600); err != nil {
		return err
	}
	if err := in.run(ctx, "migrate", "up"); err != nil {
		return err
	}
	return inOrder(execute(applicationSQL), start, send(messages{subject: "sql", count: 1, want: done}), awaitEnds)(ctx, in)
}

// The subjects that the worker can be configured to consume.
const (
	workloadSubjects = "jobs.run.>, jobs.bulk"
	otherSubjects    = "jobs.other"
)

// configYAML shortens the delays that follow a crash. It allows many attempts, because a crash can use up one attempt
// of every message in flight.
const configYAML = `
relay: {lease: 2s, confirm_grace: 1s, fallback_poll: 2s}
subjects: [%s]
worker:
  subjects: [%s]
  queues: {bulk: {calls: 3}}
  concurrency: 4
  calls: 100
  ack_wait: 5s
  retry_delay: 100ms
  max_attempts: 20
  handlers:
    - %s
`

// configure writes jetbox.yaml with the rules of all workloads, and a worker for the given subjects.
func (in *installation) configure(subjects string) error {
	handlers, rules := []string{poisonHandler}, []string(nil)
	for _, w := range workloads {
		handlers, rules = append(handlers, w.handlers...), append(rules, w.rules...)
	}
	handlers = append(handlers, `{subject: "jobs.run.>", sql: app.handle}`)
	if subjects != workloadSubjects {
		// A worker rejects handlers for subjects that it does not consume.
		handlers = []string{`{subject: "jobs.>", sql: app.handle}`}
	}
	text := fmt.Sprintf(configYAML, strings.Join(rules, ", "), subjects, strings.Join(handlers, "\n    - "))
	text = strings.NewReplacer("ENDPOINT", in.endpointURL, "COMMAND", commandHandler(in.path(callLog))).Replace(text)
	return os.WriteFile(in.path("jetbox.yaml"), []byte(text), 0o600)
}

func (in *installation) path(name string) string { return filepath.Join(in.dir, name) }

// environment returns the environment variables for jetbox. It omits NATS_URL, so jetbox up starts its own broker, and commands
// find that broker through the database.
func (in *installation) environment() []string {
	return []string{
		"PATH=" + os.Getenv("PATH"), "DATABASE_URL=" + in.databaseURL,
		"JETBOX_CONFIG=" + in.path("jetbox.yaml"), "JETBOX_DATA_DIR=" + in.path("operator"),
	}
}

// run runs a jetbox command.
func (in *installation) run(ctx context.Context, args ...string) error {
	_, err := in.output(ctx, args...)
	return err
}

// output runs a jetbox command and returns its standard output.
func (in *installation) output(ctx context.Context, args ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, in.binary, args...)
	cmd.Env, cmd.Stderr = in.environment(), &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("jetbox %s: %w: %s", strings.Join(args, " "), err, &stderr)
	}
	return out, nil
}

func (in *installation) exec(ctx context.Context, sql string, args ...any) error {
	_, err := in.db.Exec(ctx, sql, args...)
	return err
}

// holds runs a query that returns one boolean.
func (in *installation) holds(ctx context.Context, query string, args ...any) (ok bool, err error) {
	err = in.db.QueryRow(ctx, query, args...).Scan(&ok)
	return ok, err
}

// poll is like the function poll, but also fails if a process of the installation exits.
func (in *installation) poll(ctx context.Context, what string, check func() (bool, error)) error {
	return poll(ctx, what, func() (bool, error) {
		if err := in.checkProcesses(); err != nil {
			return false, err
		}
		return check()
	})
}

// poll calls check until it returns true or an error, or until ctx is done. It backs off, because some checks start a process.
func poll(ctx context.Context, what string, check func() (bool, error)) error {
	for interval := 100 * time.Millisecond; ; interval = min(interval*3/2, time.Second) {
		ok, err := check()
		switch {
		case ok && err == nil:
			return nil
		case err != nil && ctx.Err() == nil:
			return fmt.Errorf("while waiting for %s: %w", what, err)
		case !wait.Sleep(ctx, interval):
			return fmt.Errorf("while waiting for %s: %w", what, context.Cause(ctx))
		}
	}
}

// await returns an action that waits until the query returns true.
func await(what, query string, args ...any) action {
	return func(ctx context.Context, in *installation) error {
		return in.poll(ctx, what, func() (bool, error) { return in.holds(ctx, query, args...) })
	}
}

// execute returns an action that runs a statement.
func execute(sql string, args ...any) action {
	return func(ctx context.Context, in *installation) error { return in.exec(ctx, sql, args...) }
}

// inOrder returns an action that performs the actions one after another, and stops at the first error.
func inOrder(actions ...action) action {
	return func(ctx context.Context, in *installation) error {
		for _, do := range actions {
			if err := do(ctx, in); err != nil {
				return err
			}
		}
		return nil
	}
}
