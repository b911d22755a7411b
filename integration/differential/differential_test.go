package differential

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

var (
	binaryFlag = flag.String("jetbox", "", "absolute path of the jetbox binary to test; by default it is built from this source")
	firstSeed  = flag.Uint64("seed", 0, "run this seed instead of the default seeds")
	seedCount  = flag.Uint64("seeds", 1, "with -seed, how many consecutive seeds to run")
	stepLimit  = flag.Duration("step-timeout", 3*time.Minute, "how long one step of a scenario may take")
	// The default is limited by how many connections the test's Postgres accepts. It is independent of the -parallel flag,
	// because a scenario spends most of its time waiting.
	concurrency = flag.Int("scenarios", 4, "how many scenarios run concurrently; the model test runs twice as many, because its scenarios use one installation instead of two")
)

// defaultSeeds together cover every situation, workload and way to lose the broker.
var defaultSeeds = []uint64{35, 48, 3, 27, 14, 73, 49}

func TestMain(m *testing.M) {
	if len(os.Args) != 4 || os.Args[1] != goProgram {
		testenv.Main(m)
	} else if err := runProgram(os.Args[2], os.Args[3]); err != nil {
		log.Fatal(err)
	}
}

func TestUp_LosingTheBrokerChangesNothingThatUsersObserve(t *testing.T) {
	t.Parallel()
	testenv.Slow(t)
	binary := binaryUnderTest(t)
	concurrently(*concurrency, requestedSeeds(defaultSeeds), func(seed uint64) {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) { runScenario(t, binary, newScenario(seed)) })
	})
}

func binaryUnderTest(t *testing.T) string {
	if *binaryFlag != "" {
		return *binaryFlag
	}
	return testenv.Jetbox(t)
}

// concurrently calls do for each entry, at most limit at a time, and returns when all calls have returned.
func concurrently[T any](limit int, list []T, do func(T)) {
	slots := make(chan struct{}, limit)
	var running sync.WaitGroup
	for _, entry := range list {
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			do(entry)
		})
	}
	running.Wait()
}

func requestedSeeds(defaults []uint64) []uint64 {
	if *firstSeed == 0 {
		return defaults
	}
	var seeds []uint64
	for i := range *seedCount {
		seeds = append(seeds, *firstSeed+i)
	}
	return seeds
}

// runScenario runs each step in both installations before it starts the next step, and stops at the first failure.
func runScenario(t *testing.T, binary string, s scenario) {
	dir, err := os.MkdirTemp("", fmt.Sprintf("jetbox-differential-%d-", s.seed))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the logs of both installations are in %s", dir)
		} else if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	p := pair{
		undisturbed: newInstallation(t, binary, dir, testenv.EmptyDatabase(t), false),
		disturbed:   newInstallation(t, binary, dir, testenv.EmptyDatabase(t), true),
	}
	for i, step := range s.steps {
		began := time.Now()
		ctx, cancel := context.WithTimeoutCause(t.Context(), *stepLimit, fmt.Errorf("timed out after %v", *stepLimit))
		err := step.run(ctx, p)
		cancel()
		if err != nil {
			t.Fatalf("seed %d failed at step %q: %v\n\n%s\n\nThe scenario, which -seed %d repeats:\n%s",
				s.seed, step.name, err, p.describeMessages(t.Context()), s.seed, s.describe(i))
		}
		if took := time.Since(began); took > 5*time.Second && testing.Verbose() {
			t.Logf("step %d, %q, took %v", i+1, step.name, took.Round(time.Second))
		}
	}
}

// pair holds the two installations that run a scenario.
type pair struct{ undisturbed, disturbed *installation }

// each calls do for both installations concurrently.
func (p pair) each(ctx context.Context, do action) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, in := range []*installation{p.undisturbed, p.disturbed} {
		g.Go(func() error {
			if err := do(ctx, in); err != nil {
				return fmt.Errorf("%s installation: %w", in.name, err)
			}
			return nil
		})
	}
	return g.Wait()
}

func TestDefaultSeeds_CoverEverySituationWorkloadAndLoss(t *testing.T) {
	t.Parallel()
	var covered []string
	for _, seed := range defaultSeeds {
		for _, r := range newScenario(seed).rounds {
			covered = append(covered, r.situation.name, r.loss.name)
			covered = append(covered, names(r.workloads)...)
		}
	}
	for _, name := range slices.Concat(names(situations), names(comparableWorkloads()), names(losses)) {
		if !slices.Contains(covered, name) {
			t.Errorf("no default seed covers %q: add a seed that does to defaultSeeds", name)
		}
	}
}

func TestScenario_DependsOnlyOnItsSeed(t *testing.T) {
	t.Parallel()
	text := func(seed uint64) string { return newScenario(seed).describe(0) }
	if first, again, other := text(1), text(1), text(2); first != again || first == other {
		t.Errorf("want the same scenario twice, and then a different one:\n%s", strings.Join([]string{first, again, other}, "\n"))
	}
}
