// Command python measures Django tasks against Celery with Redis, and processes against threads:
//
//	make compare-python
//
// It starts a PostgreSQL server for bench.py, which gets the arguments. PATH must have the programs in environment.yml.
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"os/exec"
	"os/signal"

	"github.com/jetboxhq/jetbox/internal/host/localenv"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := run(ctx)
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) (err error) {
	dir, err := os.MkdirTemp("", "jetbox-compare-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	postgres, err := localenv.StartPostgres(ctx, dir, "shared_buffers=512MB", "max_wal_size=4GB", "checkpoint_timeout=30min")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, postgres.Stop()) }()
	log.Print("using ", postgres.Origin())
	cmd := exec.CommandContext(ctx, "python", append([]string{"bench.py"}, os.Args[1:]...)...)
	cmd.Cancel = nil // Ctrl-C also reaches bench.py, which has to stop its workers
	cmd.Env = append(os.Environ(), "DATABASE_URL="+postgres.URL(), "NATS_URL=", "REDIS_SOCKET="+dir+"/redis",
		"PYTHONPATH=../../packages/python/src", "PYTHONDONTWRITEBYTECODE=1", "DJANGO_SETTINGS_MODULE=project.settings")
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	return cmd.Run()
}
