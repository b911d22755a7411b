package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"time"

	"github.com/jetboxhq/jetbox/cmd/internal/config"
	"github.com/jetboxhq/jetbox/cmd/internal/handlers"
)

// runForParent runs jetbox up as the child of a program that handles the jobs. docs/stdio.md describes the protocol.
func (c upCommand) runForParent(ctx context.Context, w console) (err error) {
	signal.Ignore(os.Interrupt) // Ctrl-C reaches the whole process group, and the parent decides what it means
	parent := os.Getppid()
	env := newEnvironment(w.environ)
	if _, err := c.databaseFlags.config(env, "up"); err != nil { // a private Postgres would be of no use to the parent
		return mistakes{err}
	}
	if c.Config != "" {
		return mistakes{errors.New("--stdio reads the configuration from standard input: remove --config")}
	}
	pipe, text, err := handlers.OpenPipe(w.stdin, w.stdout)
	if err != nil {
		return mistakes{err}
	}
	file, err := config.FromParent(text)
	if err != nil {
		return mistakes{err}
	}

	// These defaults let any number of replicas run on one machine or on several.
	c.HTTPAddr = cmp.Or(env.or(c.HTTPAddr, "HTTP_ADDR"), "127.0.0.1:0")
	if !c.natsFlags.named(env) {
		c.Advertise = cmp.Or(env.or(c.Advertise, "JETBOX_ADVERTISE"), advertiseAuto)
	}
	temporary := ""
	if env.or(c.DataDir, "JETBOX_DATA_DIR") == "" {
		if temporary, err = os.MkdirTemp("", "jetbox-"); err != nil {
			return fmt.Errorf("create a data directory: %w: choose a writable directory with JETBOX_DATA_DIR", err)
		}
		c.DataDir = temporary
		defer func() { err = errors.Join(err, os.RemoveAll(temporary)) }()
	}

	// Without its parent, the process exits as in a crash, so that the next worker finds out which job is to blame. Failing the calls
	// would use up the attempts of innocent jobs, and returning them would retry a job that kills the parent forever.
	crash := func(cause error) { os.Exit(report(w, errors.Join(cause, os.RemoveAll(temporary)))) }
	running, stop := context.WithCancel(ctx)
	defer stop()
	go func() { crash(pipe.Listen(stop)) }()
	go func() { // a process that the parent has forked may keep standard input open
		for os.Getppid() == parent {
			time.Sleep(200 * time.Millisecond)
		}
		crash(errors.New("the parent process has exited"))
	}()

	s := c.readFlags(w)
	s.pipe = pipe
	s.use(c.daemonFlags, file)
	return c.runWith(running, w, s)
}
