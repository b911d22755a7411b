// Nemesis breaks jetbox on purpose and counts what was lost, doubled or put out
// of order: nothing, or it exits with 1.
//
// Each run has a Postgres and one or three nats-servers of its own, and two
// relays, two workers and the API as processes, every link through a proxy. One
// worker is jetbox's, with a SQL function; the other is a program of its own, with
// a handler in Go.
// While applications commit messages, faults strike by a plan that the seed
// decides, up to three at a time. Then everything heals, drains and is checked.
//
// With -up, a run has three processes jetbox up instead, which share the Postgres and use the NATS inside the one that
// leads. They also lose their data directories, their consumer is paused, and the outbox's retention passes while
// messages are waiting. In every run, jetbox.yaml may get other rules and be rolled back, some
// answers from outside come before the handler has ended, and a work queue is judged by the order in which it delivers
// the messages of a key for the first time.
//
// With -subscriber, a run has two services with a Postgres each. The subscriber's database fails over or is restored
// independently of the publisher's, while processes are killed and NATS loses its disk.
//
// The same seed makes the same plan, not the same run: the machine's scheduler
// is not in it. Disks keep what was written; no power is cut.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := nemesis(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "nemesis:", err)
		os.Exit(1)
	}
}

func nemesis(ctx context.Context) (err error) {
	seed := flag.Uint64("seed", 1, "the seed of the first run")
	seeds := flag.Uint64("seeds", 1, "the number of runs, each with the next seed")
	duration := flag.Duration("duration", 30*time.Second, "how long each run injects faults")
	parallel := flag.Int("parallel", 1, "the number of concurrent runs")
	recovery := flag.Duration("recovery", time.Minute, "how long a run may take to drain after its faults")
	way := flag.String("failover", "", "the kind of Postgres failover or restore in every run: "+strings.Join(moves, ", ")+"; by default, the seed decides")
	up := flag.Bool("up", false, "in every run, three jetbox up processes share Postgres, without an external nats-server")
	subscriber := flag.Bool("subscriber", false, "in every run, a service with its own database subscribes to another service's events")
	planted := flag.String("controls", "", "plant these bugs (or all), one at a time, and report how many runs it takes to catch each")
	verbose := flag.Bool("v", false, "show every fault")
	flag.Parse()

	dir, err := os.MkdirTemp("", "jetbox-nemesis-bin-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	bin, err := build(ctx, dir)
	if err != nil {
		return err
	}
	if faketime() == "" {
		fmt.Println("libfaketime is not installed, so clock faults are disabled")
	}
	o := options{bin: bin, recovery: *recovery, verbose: *verbose}
	if *way != "" && !slices.Contains(moves, *way) {
		return fmt.Errorf("-failover must be one of %s", strings.Join(moves, ", "))
	}
	series := series{moves: *way, up: *up, subscriber: *subscriber, first: *seed, runs: *seeds, parallel: *parallel, duration: *duration, out: os.Stdout}
	if *planted != "" {
		return series.controls(ctx, o, *planted)
	}
	return series.faults(ctx, o)
}

// binaries are the programs under test.
type binaries struct{ jetbox, goworker, nats string }

// build makes them from this module, nats-server in the version that go.mod names.
func build(ctx context.Context, dir string) (binaries, error) {
	b := binaries{filepath.Join(dir, "jetbox"), filepath.Join(dir, "goworker"), filepath.Join(dir, "nats-server")}
	for path, pkg := range map[string]string{
		b.jetbox:   "github.com/jetboxhq/jetbox/cmd/jetbox",
		b.goworker: "github.com/jetboxhq/jetbox/integration/nemesis/goworker",
		b.nats:     "github.com/nats-io/nats-server/v2",
	} {
		if out, err := exec.CommandContext(ctx, "go", "build", "-o", path, pkg).CombinedOutput(); err != nil {
			return b, fmt.Errorf("go build %s: %w\n%s", pkg, err, out)
		}
	}
	return b, nil
}
