//go:build unix

package localenv

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/internal/host/process"
)

const image = "postgres:17-alpine"

// startDocker runs the server in a container. Its data lie in our directory, and stay when the container is removed.
func (f finder) startDocker(ctx context.Context, c cluster) (*Postgres, error) {
	docker, err := f.engine(ctx)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute) // with the image's download
	defer cancel()
	name := fmt.Sprintf("jetbox-postgres-%x", sha256.Sum256([]byte(c.dir)))[:28]
	if err := removeContainer(docker, name); err != nil { // a kill left it behind
		return nil, err
	}
	if err := os.MkdirAll(c.dockerData(), 0o700); err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	port, err := c.port(ctx)
	if err != nil {
		return nil, err
	}
	p, err := c.launch(ctx, port, &process.Process{ // the client passes our signals on
		Executable: docker, Args: c.containerArguments(name, port), Attr: childAttr(nil),
		Env: append(os.Environ(), "POSTGRES_PASSWORD="+c.password), // not an argument, which other users of this machine could read
	})
	if err != nil {
		return nil, errors.Join(err, removeContainer(docker, name))
	}
	p.origin += " in Docker (" + image + ")"
	p.psql = "docker exec " + name + " psql -U " + superuser + " jetbox"
	stop := p.stop
	p.stop = func() error { return errors.Join(stop(), removeContainer(docker, name)) }
	return p, nil
}

func (c cluster) containerArguments(name string, port int) []string {
	args := []string{
		"run", "--name", name, "--publish", fmt.Sprintf("127.0.0.1:%d:5432", port),
		"--volume", c.dockerData() + ":/data", "--env", "PGDATA=/data",
		"--env", "POSTGRES_USER=" + superuser, "--env", "POSTGRES_PASSWORD",
	}
	if uid := os.Getuid(); uid != 0 {
		args = append(args, "--user", fmt.Sprintf("%d:%d", uid, os.Getgid()))
	}
	return append(args, image)
}

func (f finder) engine(ctx context.Context) (string, error) {
	docker, err := f.lookPath("docker")
	if err != nil {
		return "", ErrNoPostgres
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	if exec.CommandContext(ctx, docker, "version", "--format", "{{.Server.Version}}").Run() != nil {
		return "", ErrNoPostgres
	}
	return docker, nil
}

func removeContainer(docker, name string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	out, err := exec.CommandContext(ctx, docker, "rm", "--force", "--volumes", name).CombinedOutput()
	if err != nil && !strings.Contains(string(out), "No such container") {
		return fmt.Errorf("docker rm: %w: %s", err, out)
	}
	return nil
}
