package testenv

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/testcontainers/testcontainers-go"
	tcpostgres "github.com/testcontainers/testcontainers-go/modules/postgres"
	"github.com/testcontainers/testcontainers-go/wait"
)

const startTimeout = 3 * time.Minute

// lazy is a server or another resource that is shared by this test binary, and started by the first test that needs it.
type lazy[S any] struct {
	name  string
	start func(ctx context.Context) (S, error)

	once   sync.Once
	server S
	err    error
}

// cleanups holds the functions that release the shared resources. Main calls them in reverse order.
var cleanups struct {
	sync.Mutex
	list []func() error
}

func atExit(cleanup func() error) {
	cleanups.Lock()
	defer cleanups.Unlock()
	cleanups.list = append(cleanups.list, cleanup)
}

var (
	postgres = lazy[*database]{name: "Postgres", start: startPostgres}
	broker   = lazy[string]{name: "NATS", start: startNATS}
	jetbox   = lazy[string]{name: "jetbox", start: buildJetbox}
)

func (l *lazy[S]) get(t testing.TB) S {
	t.Helper()
	l.once.Do(func() {
		ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
		defer cancel()
		l.server, l.err = l.start(ctx)
	})
	if l.err != nil { // fail instead of skipping, because a skipped test is reported as ok
		t.Fatalf("no %s: %v", l.name, l.err)
	}
	return l.server
}

type local interface {
	URL() string
	Origin() string
	Stop() error
}

// sharedServer returns the URL of a server for all tests. It is the server in the environment variable if that is set, and otherwise a
// container or, failing that, a local server.
func sharedServer(ctx context.Context, kind, variable string, contain container, start func(dir string) (local, error)) (string, error) {
	say := func(origin string) { fmt.Fprintf(os.Stderr, "testenv: %s: %s\n", kind, origin) }
	if url := os.Getenv(variable); url != "" {
		say(variable)
		return url, nil
	}
	url, noContainer := contain.find(ctx)
	if noContainer == nil {
		say("a container")
		return url, nil
	}
	dir, err := tempDir()
	if err != nil {
		return "", err
	}
	own, err := start(dir)
	if err != nil {
		return "", err
	}
	atExit(own.Stop)
	say(fmt.Sprintf("%s (no container: %v)", own.Origin(), noContainer))
	return own.URL(), nil
}

func tempDir() (string, error) {
	dir, err := os.MkdirTemp("", "jetbox-testenv-")
	atExit(func() error { return os.RemoveAll(dir) })
	return dir, err
}

// container starts a container and returns its URL.
type container func(context.Context) (testcontainers.Container, string, error)

func (run container) find(ctx context.Context) (string, error) {
	if os.Getenv("TEST_CONTAINERS") == "false" {
		return "", errors.New("TEST_CONTAINERS is false")
	}
	asked, answered := context.WithTimeout(ctx, 5*time.Second)
	defer answered()
	if engine, err := testcontainers.NewDockerProvider(); err != nil || engine.Health(asked) != nil { // Health also closes the provider
		return "", errors.New("no container engine")
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute) // includes downloading the image
	defer cancel()
	c, url, err := run(ctx)
	atExit(func() error { return testcontainers.TerminateContainer(c) })
	return url, err
}

func runPostgres(ctx context.Context) (testcontainers.Container, string, error) {
	var flags []string
	for _, s := range settings {
		flags = append(flags, "-c", s)
	}
	c, err := tcpostgres.Run(ctx, "postgres:17-alpine",
		testcontainers.WithCmdArgs(flags...), tcpostgres.BasicWaitStrategies())
	if err != nil {
		return c, "", err
	}
	url, err := c.ConnectionString(ctx, "sslmode=disable")
	return c, url, err
}

func runNATS(ctx context.Context) (testcontainers.Container, string, error) {
	c, err := testcontainers.Run(ctx, "nats:2.15-alpine",
		testcontainers.WithCmd("-js"), testcontainers.WithExposedPorts("4222/tcp"),
		testcontainers.WithWaitStrategy(wait.ForLog("Server is ready"))) // the port opens before the server is ready
	if err != nil {
		return c, "", err
	}
	url, err := c.PortEndpoint(ctx, "4222/tcp", "nats")
	return c, url, err
}

// Cached returns the path of a release's binary in the user's cache directory. If the binary is missing, Cached calls build, which
// must write it to dir/name.
func Cached(t testing.TB, release, name string, build func(dir string)) string {
	t.Helper()
	cache, err := os.UserCacheDir()
	require(t, "cache", err)
	program := filepath.Join(cache, "jetbox", release, name)
	if _, err := os.Stat(program); err == nil {
		return program
	}
	require(t, "cache", os.MkdirAll(filepath.Dir(program), 0o755))
	// Build in a separate directory, because another test may be building the same binary. The last one to finish wins.
	dir, err := os.MkdirTemp(filepath.Dir(program), "build")
	require(t, "cache", err)
	defer func() { _ = os.RemoveAll(dir) }() // leftovers are harmless
	build(dir)
	require(t, "cache", os.Rename(filepath.Join(dir, name), program))
	return program
}

// Jetbox returns the path of a jetbox binary. The binary is built on first use.
func Jetbox(t testing.TB) string {
	t.Helper()
	return jetbox.get(t)
}

func buildJetbox(ctx context.Context) (path string, err error) {
	root, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}").Output()
	if err != nil {
		return "", fmt.Errorf("find the module: %w", err)
	}
	source := strings.TrimSpace(string(root))
	if err := lookAt(source); err != nil {
		return "", err
	}
	dir, err := tempDir()
	if err != nil {
		return "", err
	}
	path = filepath.Join(dir, "jetbox")
	build := exec.CommandContext(ctx, "go", "build", "-ldflags=-s -w", "-o", path, "./cmd/jetbox")
	build.Dir = source
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("go build: %w\n%s", err, out)
	}
	return path, nil
}

// lookAt reads the directories that jetbox is built from, so that a change there invalidates the cached result of go
// test.
func lookAt(source string) error {
	// Read the directory of the root package.
	if _, err := os.ReadDir(source); err != nil {
		return fmt.Errorf("read the source directories: %w", err)
	}
	for _, dir := range []string{"cmd", "inbox", "internal", "migrations", "outbox"} {
		err := filepath.WalkDir(filepath.Join(source, dir), func(_ string, _ fs.DirEntry, err error) error { return err })
		if err != nil {
			return fmt.Errorf("read the source directories: %w", err)
		}
	}
	return nil
}
