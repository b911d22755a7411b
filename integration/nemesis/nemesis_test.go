package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m, goleak.Cleanup(leave)) }

func leave(code int) {
	if err := os.RemoveAll(builtIn); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
	os.Exit(code)
}

var builtIn = filepath.Join(os.TempDir(), fmt.Sprint("jetbox-nemesis-test-", os.Getpid()))

// programs builds what is under test once for all tests.
var programs = sync.OnceValues(func() (binaries, error) {
	if err := os.Mkdir(builtIn, 0o700); err != nil {
		return binaries{}, err
	}
	return build(context.Background(), builtIn)
})

// patience is what a loaded machine may take to drain: the tests are about what
// is lost, not about how fast.
const patience = 3 * time.Minute

func suffers(t *testing.T, p plan, o options) result {
	t.Helper()
	var err error
	if o.bin, err = programs(); err != nil {
		t.Fatal(err)
	}
	o.recovery, o.say = patience, t.Logf
	r, err := run(t.Context(), p, o)
	if err != nil {
		t.Fatalf("%v\nkept in %s", err, r.dir)
	}
	t.Log(r.line())
	return r
}

func TestJetbox_RecoversFromEachFaultAlone(t *testing.T) {
	t.Parallel()
	for name, p := range map[string]plan{
		"one server, a work queue": eachFault(1, true),
		"three servers":            eachFault(3, false),
		"three jetbox up":          eachFault(0, true),
		"a synchronous standby":    eachMove(synchronous),
		"an asynchronous standby":  eachMove(asynchronous),
		"restores":                 eachMove(restored),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if r := suffers(t, p, options{each: true}); r.failed() {
				t.Errorf("violated: %s", list(r.violations))
			}
		})
	}
}

func TestJetbox_LosesAndDoublesNothingUnderFaultsThatOverlap(t *testing.T) {
	t.Parallel()
	bin, err := programs()
	if err != nil {
		t.Fatal(err)
	}
	// A run mostly waits, so several go at once, whatever go test thinks of that.
	s := series{first: 1, runs: 5, parallel: 3, duration: 20 * time.Second, out: t.Output()}
	if err := s.faults(t.Context(), options{bin: bin, recovery: patience}); err != nil {
		t.Error(err)
	}
}

func TestJetbox_LosesAndDoublesNothingWhileItsStreamIsRenamed(t *testing.T) {
	t.Parallel()
	p := plan{Servers: 1, WorkQueue: true}
	for i := range 2 { // each order of relays and workers
		at := time.Duration(i) * 20 * time.Second
		p.Faults = append(p.Faults,
			fault{At: at, For: 10*time.Second + time.Duration(i)*time.Millisecond, Kind: "rename", Target: "stream"},
			fault{At: at + 5*time.Second, For: time.Second, Kind: "freeze", Target: p.daemonNames()[2+i]})
	}
	if r := suffers(t, p, options{}); r.failed() {
		t.Errorf("violated: %s; kept in %s", list(r.violations), r.dir)
	}
}

func TestJetbox_FlowsAgainWithAnyOneOfThreeServersFrozen(t *testing.T) {
	t.Parallel()
	p := plan{Servers: 3, WorkQueue: true}
	for _, server := range p.serverNames() {
		p.Faults = append(p.Faults, fault{Kind: "nats-silent", Target: server, For: flowAgain})
	}
	if r := suffers(t, p, options{each: true}); r.failed() {
		t.Errorf("violated: %s; kept in %s", list(r.violations), r.dir)
	}
}

func TestJetbox_LosesNothingWhenTheRetentionPassesDuringAPause(t *testing.T) {
	t.Parallel()
	r := suffers(t, plan{WorkQueue: true, Faults: []fault{{Kind: "retention", Target: "consumer", For: 4 * time.Second}}}, options{})
	if r.failed() {
		t.Errorf("violated: %s; kept in %s", list(r.violations), r.dir)
	}
	if r.truncated == 0 {
		t.Error("no message has left the outbox, so the fault did nothing")
	}
}

// A checker that has not been seen to fail proves nothing.
func TestNemesis_SeesWhatItLooksFor(t *testing.T) {
	t.Parallel()
	// A new consumer of a stream that keeps everything has it all delivered again.
	p := plan{Servers: 1, Faults: []fault{{Kind: "consumer-delete", Target: "stream"}}}
	t.Run("the rules after a rollback", func(t *testing.T) {
		t.Parallel()
		p := plan{WorkQueue: true, Faults: []fault{{Kind: "rules", Target: "stream", For: 5 * time.Second}}}
		r := suffers(t, p, options{sabotage: "forgets-rules-made-by-sql"})
		if !violates(r, "rules created in SQL") {
			t.Errorf("the missing rule was not seen, but %s", list(r.violations))
		}
		if err := os.RemoveAll(r.dir); err != nil {
			t.Error(err)
		}
	})
	t.Run("the order in a work queue", func(t *testing.T) {
		t.Parallel()
		p := plan{Servers: 1, WorkQueue: true, Faults: []fault{{Kind: "kill", Target: "worker-1", For: 3 * time.Second}}}
		r := suffers(t, p, options{sabotage: "any-order-per-key"})
		if !violates(r, inverted) {
			t.Errorf("%q was not seen, but %s", inverted, list(r.violations))
		}
		if err := os.RemoveAll(r.dir); err != nil {
			t.Error(err)
		}
	})
	for bug, want := range map[string]string{
		"remembers-nothing":                doubled,
		"any-order-per-key":                inverted,
		"logs-a-payload":                   "payload in",
		"enqueues-outside-the-transaction": "effects of rolled-back messages",
	} {
		t.Run(bug, func(t *testing.T) {
			t.Parallel()
			r := suffers(t, p, options{sabotage: bug})
			if !violates(r, want) {
				t.Errorf("%q was not seen, but %s", want, list(r.violations))
			}
			if err := os.RemoveAll(r.dir); err != nil {
				t.Error(err)
			}
		})
	}
}

func violates(r result, name string) bool {
	for k, n := range r.violations {
		if n > 0 && strings.HasPrefix(k, name) {
			return true
		}
	}
	return false
}

func TestPlan_IsAFunctionOfItsSeed(t *testing.T) {
	t.Parallel()
	seen := map[string]bool{}
	for seed := range uint64(600) {
		up := seed%2 == 0
		p := newPlan(seed, time.Minute, "", up)
		if again := newPlan(seed, time.Minute, "", up); !reflect.DeepEqual(p, again) {
			t.Fatalf("seed %d: two plans", seed)
		}
		for i, f := range p.Faults {
			seen[f.Kind] = true
			if before := (plan{Servers: p.Servers, Faults: p.Faults[:i]}); !before.fits(f) {
				t.Errorf("seed %d: %v overlaps with what came before", seed, f)
			}
		}
	}
	for kind := range faults {
		if !seen[kind] {
			t.Errorf("600 seeds never inject %s", kind)
		}
	}
}

func TestRun_KeepsWhatAFailureNeeds(t *testing.T) {
	t.Parallel()
	p := plan{Servers: 1}
	r := suffers(t, p, options{sabotage: "logs-a-payload"})
	for _, name := range []string{"plan.txt", "relay-1.log", "nats-1.log", "postgres-1/postgres.log", "postgres-1/postgres/PG_VERSION"} {
		if _, err := os.Stat(filepath.Join(r.dir, name)); err != nil {
			t.Error(err)
		}
	}
	if err := os.RemoveAll(r.dir); err != nil {
		t.Error(err)
	}
}
