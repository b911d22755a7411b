package differential

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

var (
	replayFlag  = flag.String("replay", "", "run this script of the model test instead of a seed")
	shrinkLimit = flag.Duration("shrink", 4*time.Minute, "how long the model test may try to shorten a failing script")
	shrinkKind  = flag.String("violation", "", "shrink for the violation that contains this text, instead of the first one")
)

// modelSeeds run by default. They were chosen because they are short, and together use nearly every instruction and feature.
var modelSeeds = []uint64{1030, 1045, 1074, 1081, 1084, 1108, 1109, 1156}

const goHandlerUnderRules = "handler subject=a via=sql does=succeeds; start go=true; stop; rule subject=a ordered=true; wait seconds=5; " +
	"send name=g1 subject=a count=40 keys=x,y; wait seconds=3"

// modelScripts cover combinations that few seeds produce.
var modelScripts = map[string]string{
	"jobs that outlive the retention": "handler subject=a via=http; handler subject=b via=sql; endpoint subject=a is=rejected; pause subject=b; " +
		"send name=g1 subject=a count=3 age=240h; send name=g2 subject=b count=3 keys=x age=240h; wait seconds=3; days-pass; endpoint subject=a; redrive; resume subject=b",
	"moved and corrected jobs": "handler subject=a via=command does=saves-cursor; handler subject=b via=http does=answers in-transaction=true; " +
		"endpoint subject=a is=rejected; send name=g1 subject=a count=3 delay=1s moved=true; send name=g2 subject=b count=20 delay=1s moved=true; " +
		"wait seconds=5; endpoint subject=a; pause subject=a; redrive corrected=true; stop; start empty-directory=true; resume subject=a",
	"an outage under the default limits": "handler subject=a via=http for-a-day=true; handler subject=b via=command for-a-day=true; endpoint subject=a is=failed; " +
		"endpoint subject=b is=failed; send name=g1 subject=a count=3; send name=g2 subject=b count=3 keys=x; wait seconds=12; kill; start go=true; wait seconds=5",
	"a bulk redrive after on_dead": "handler subject=a via=http; endpoint subject=a is=rejected; send name=g1 subject=a count=3; wait seconds=5; " +
		"endpoint subject=a; redrive subject=a skip-followed=true; wait seconds=3",
	"a unique job behind its key": "handler subject=a via=http; send name=g1 subject=a count=12 keys=x; wait seconds=1; " +
		"send name=g2 subject=a count=1 keys=x unique=true; wait seconds=2; send name=g3 subject=a count=1 keys=x unique=true",
	"a consumer pause with a prefetched key": "handler subject=a via=http; send name=g1 subject=a count=12 keys=x; wait seconds=1; " +
		"pause-consumer; wait seconds=6; resume-consumer",
	"a purge with a prefetched key": "use-external-nats; handler subject=a via=http; start; start; send name=g1 subject=a count=90 keys=x; " +
		"start; wait seconds=3; purge-stream",
	"a retry while the relay is idle": "handler subject=a via=http; endpoint subject=a is=postponed; send name=g1 subject=a count=3; " +
		"wait seconds=15; endpoint subject=a; retry; wait seconds=12",
	"a new rate limit on retries": "handler subject=a via=http does=fails-twice; send name=g1 subject=a count=20; wait seconds=4; " +
		"rule subject=a per-second=2; wait seconds=10",
	"a Go handler under rules":               goHandlerUnderRules + "; rule subject=a at-once=1; wait seconds=5; send name=g2 subject=a count=20; wait seconds=3",
	"undecodable payloads":                   "handler subject=a via=http; start go=true; stop; send name=g1 subject=a count=6; wait seconds=8",
	"a program that never starts is retired": "migrate-service service=billing listens=mail; retire service=billing; wait seconds=1",
	"a snoozed key": "handler subject=a via=http; endpoint subject=a key=x is=snoozed; send name=g1 subject=a count=6 keys=x,y; wait seconds=4; " +
		"start go=true; stop; wait seconds=13; endpoint subject=a key=x",
	"cancellations that stay open": "handler subject=a via=sql does=holds-its-row; handler subject=b via=http; rule subject=b ordered=true; wait seconds=3; " +
		"send name=g1 subject=a count=3; cancel-in-transaction subject=a locks=after seconds=1 rollback=true; " +
		"send name=g2 subject=b count=6 keys=x; cancel-in-transaction key=x locks=before seconds=13 rollback=true; " +
		"send name=g3 subject=b count=3 keys=y; send name=g4 subject=a count=2; cancel-in-transaction subject=a locks=after seconds=1",
	"an open cancellation behind a running call": "handler subject=a via=http takes=4s; rule subject=a ordered=true; wait seconds=3; " +
		"send name=g1 subject=a count=2 keys=x; cancel-in-transaction job=g1/002 seconds=13",
	"jobs that expire": "handler subject=a via=http; handler subject=b via=sql; rule subject=a ordered=true; wait seconds=3; " +
		"endpoint subject=a is=postponed; send name=g1 subject=a count=3 keys=x expires=3s; send name=g2 subject=a count=2 keys=x; " +
		"pause subject=b; send name=g3 subject=b count=20 batch=true expires=1s; wait seconds=2; endpoint subject=a; wait seconds=3; resume subject=b",
	"a new key and an urgent job among many keys": "handler subject=a via=http; rule subject=a fair=true per-second=2; wait seconds=5; " +
		"send name=g1 subject=a count=72 keys=a,b,c,d,e,f,g,h,i,j,k,l; wait seconds=11; send name=g2 subject=a count=1 keys=new; " +
		"send name=g3 subject=a count=1 keys=urgent priority=1; wait seconds=12",
	"a backlog that drains quietly":   "use-tiny-queues; start; " + quietBacklog.String(),
	"jobs that are checked ahead":     checkedAhead,
	"due jobs beside a backlog":       "use-tiny-queues; " + dueBesideBacklog.String(),
	"renamed and removed listeners":   renamesAndRemovals,
	"expired jobs under a rate limit": expiredBacklog.String(),
	"a last attempt that outlasts the expiry time": "handler subject=a via=http takes=6s; endpoint subject=a is=rejected; wait seconds=2; " +
		"send name=g1 subject=a count=2 expires=3s; wait seconds=7",
	"unique jobs without a handler": "handler subject=a via=http; configure subject=a queue=none; start; stop; " +
		"send name=g1 subject=a count=1 unique=true; wait seconds=3; send name=g2 subject=a count=1 unique=true; wait seconds=3; " +
		"configure subject=a queue=default; start; stop",
}

func TestModel_HistoriesObeyTheRules(t *testing.T) {
	testenv.Slow(t)
	binary := binaryUnderTest(t)
	if *replayFlag != "" {
		s := parseScript(*replayFlag)
		if err := s.checkSpelling(); err != nil {
			t.Fatal(err)
		}
		judge(t, binary, s)
		return
	}
	concurrently(*concurrency*2, requestedSeeds(modelSeeds), func(seed uint64) {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) { judge(t, binary, generate(seed)) })
	})
}

func TestModel_RareCombinationsObeyTheRules(t *testing.T) {
	testenv.Slow(t)
	binary := binaryUnderTest(t)
	concurrently(*concurrency*2, slices.Sorted(maps.Keys(modelScripts)), func(name string) {
		t.Run(name, func(t *testing.T) { judge(t, binary, parseScript(modelScripts[name])) })
	})
}

// A batch handler's jobs share their transaction on purpose, which a handler for single jobs must never observe.
func TestModel_NoticesOrderedJobsThatShareATransaction(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	found, dir := play(t, binaryUnderTest(t), parseScript(strings.Replace(goHandlerUnderRules, string(succeeds), string(batches), 1)))
	if !shows(found, "rule 5: an ordered job starts before the previous one is committed") {
		t.Fatalf("the model has found %v, and its logs are in %s", found, dir)
	}
	removeLogs(t, dir)
}

// judge runs a script, and fails the test if it shows a violation.
func judge(t *testing.T, binary string, s script) {
	found, dir := play(t, binary, s)
	if len(found) == 0 {
		removeLogs(t, dir)
		return
	}
	for _, v := range found {
		t.Errorf("%s violates %s\n%s", t.Name(), v.kind, v.example)
	}
	t.Logf("The logs and the timeline are in %s. The script was:\n  %s", dir, s.join("\n  "))
	target, ok := find(found, func(v violation) bool { return strings.Contains(v.kind, *shrinkKind) })
	if !ok {
		t.Logf("No violation contains %q, so the script was not shrunk.", *shrinkKind)
		return
	}
	deadline := time.Now().Add(*shrinkLimit)
	s = shrink(s, func(candidate script) bool {
		if time.Now().After(deadline) {
			return false
		}
		var again []violation
		t.Run("shrink", func(t *testing.T) {
			var dir string
			again, dir = play(t, binary, candidate)
			removeLogs(t, dir)
		})
		return shows(again, target.kind)
	})
	t.Logf("To repeat %q, run:\ngo test ./integration/differential -run TestModel_Histories -jetbox='%s' -shrink 0 -replay '%s'", target.kind, *binaryFlag, s)
}

func shows(found []violation, kind string) bool {
	return slices.ContainsFunc(found, func(v violation) bool { return v.kind == kind })
}

func removeLogs(t *testing.T, dir string) {
	if err := os.RemoveAll(dir); err != nil {
		t.Error(err)
	}
}

// shrink returns a part of s that still fails. It tries to remove progressively smaller pieces, and runs several trials concurrently
// because they spend most of their time waiting.
func shrink(s script, fails func(script) bool) script {
	without := func(starts []int, size int) (rest script) {
		for i, instruction := range s {
			if !slices.Contains(starts, i/size*size) {
				rest = append(rest, instruction)
			}
		}
		return rest
	}
	for size := max(1, len(s)/6); ; {
		var starts, needless []int
		for i := 0; i < len(s); i += size {
			starts = append(starts, i)
		}
		var mu sync.Mutex
		concurrently(*concurrency*2, starts, func(start int) {
			if fails(without([]int{start}, size)) {
				mu.Lock()
				defer mu.Unlock()
				needless = append(needless, start)
			}
		})
		slices.Sort(needless)
		// Two pieces may each be removable, but not both together.
		all := len(needless)
		for len(needless) > 1 && !fails(without(needless, size)) {
			needless = needless[:len(needless)/2]
		}
		if s = without(needless, size); size == 1 && len(needless) == all {
			return s
		}
		size = max(1, size/2)
	}
}

// play runs a script in a new installation, and checks its history. It also returns the directory with the logs.
func play(t *testing.T, binary string, s script) ([]violation, string) {
	dir, err := os.MkdirTemp("", "jetbox-model-")
	if err != nil {
		t.Fatal(err)
	}
	p := newPerformance(t, binary, dir, s)
	p.clock = newClock() // start the clock only now, or the servers' startup time would count as a freeze
	ctx, cancel := context.WithCancel(t.Context())
	var ticking sync.WaitGroup
	defer func() { cancel(); ticking.Wait() }()
	ticking.Go(func() { p.clock.run(ctx, func(ctx context.Context) error { return p.exec(ctx, probeSQL) }) })

	var timeline strings.Builder
	limited := func(name string, do func(context.Context) error) error {
		ctx, cancel := context.WithTimeoutCause(ctx, 3**stepLimit, fmt.Errorf("timed out after %v", 3**stepLimit))
		defer cancel()
		fmt.Fprintf(&timeline, "%s %5.1fs %s\n", wallClock(time.Now()), p.clock.now().Seconds(), name)
		if err := do(ctx); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		return nil
	}
	err = limited("install", func(ctx context.Context) error { return p.install(ctx, s) })
	for _, i := range s {
		if err == nil {
			err = limited(string(i), func(ctx context.Context) error { return p.perform(ctx, i) })
		}
	}
	if err == nil {
		err = limited("finish", p.finish)
	}
	if err != nil {
		err = errors.Join(err, p.stopServices(ctx))
	}
	var h *history
	if err == nil {
		h, err = p.complete(ctx)
	}
	for _, e := range p.events {
		fmt.Fprintf(&timeline, "%v %s %v failed: %t\n", e.span, e.verb, e.filter, e.failed)
	}
	for _, s := range p.serviceSteps {
		fmt.Fprintf(&timeline, "%s to %s %s refused: %t\n", wallClock(s.began), wallClock(s.returned), s.instruction, s.refused)
	}
	for n, e := range p.publications {
		fmt.Fprintf(&timeline, "%s event %d was heard by %v\n", wallClock(e.began), n, e.heardBy)
	}
	for _, j := range p.jobs {
		fmt.Fprintln(&timeline, j.describe())
	}
	if err = errors.Join(err, stop(ctx, p.installation), os.WriteFile(p.path("timeline.txt"), []byte(timeline.String()), 0o600)); err != nil {
		return []violation{{"a step fails", err.Error()}}, dir
	}
	return check(h), dir
}

// newPerformance creates an installation with the servers that the script needs.
func newPerformance(t *testing.T, binary, dir string, s script) *performance {
	p := &performance{groups: map[string]messages{}, queues: map[string]string{}, byID: map[string]*job{}}
	if len(s.with(restartPostgres)) == 0 {
		p.installation = newInstallation(t, binary, dir, testenv.EmptyDatabase(t), false)
	} else {
		data := t.TempDir()
		server := testenv.OwnPostgres(t, data)
		db, err := pgx.ParseConfig(server.URL())
		if err != nil {
			t.Fatal(err)
		}
		p.installation = newInstallation(t, binary, dir, db, false)
		p.restartDatabase = func(ctx context.Context) error {
			if err := server.Stop(); err != nil {
				return err
			}
			server = testenv.OwnPostgres(t, data) // it keeps its port
			p.db.Reset()
			return nil
		}
	}
	if external := len(s.with(useNATS)) > 0; external || strings.Contains(s.String(), importedSubject) {
		url := testenv.OwnNATS(t).URL()
		var err error
		if p.jetStream, err = jetstream.New(testenv.Dial(t, url)); err != nil {
			t.Fatal(err)
		}
		if p.variables = []string{"SHARED_NATS_URL=" + url}; external {
			p.variables = append(p.variables, "NATS_URL="+url)
		}
	}
	if len(s.with(shrinkQueues)) > 0 {
		p.variables = append(p.variables, pgOptions(4))
	}
	return p
}

// install creates the schema, the application and the first configuration.
func (p *performance) install(ctx context.Context, s script) error {
	for _, i := range s.with(declare) {
		p.handlers = append(p.handlers, handler{
			listens: i.has("listens"),
			subject: i.text("subject"), via: kind(i.text("via")), does: behavior(i.text("does")), takes: i.duration("takes"), later: i.has("later"), queue: i.text("queue"),
			inTransaction: i.has("in-transaction"), maxAttempts: map[bool]int{false: maxAttempts}[i.has("for-a-day")],
		})
	}
	for _, subject := range stepSubjects {
		p.handlers = append(p.handlers, handler{subject: subject, via: viaSQL})
	}
	for _, h := range p.handlers {
		p.queues[fullSubject(h.subject)] = cmp.Or(h.queue, "default")
	}
	if strings.Contains(s.String(), publishedSubject) {
		p.config.sections += "streams: [{name: JOBS, subjects: [jobs.>]}, {name: EVENTS, subjects: [events.>], retention: limits}]\n"
	}
	if strings.Contains(s.String(), importedSubject) {
		p.config.sections += "subscriptions: [{stream: ORDERS, subjects: [orders.>], nats: shared}]\n"
		if _, err := p.jetStream.CreateStream(ctx, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}}); err != nil {
			return err
		}
	}
	if err := errors.Join(p.writeFile(ctx), install(ctx, p.installation), p.exec(ctx, observeRelaySQL)); err != nil || p.external() {
		return err
	}
	// Until jetbox up has served the database, commands would look for NATS at its default address.
	if err := p.perform(ctx, instruct(startProcess)); err != nil {
		return err
	}
	return p.awaitLeader(ctx)
}

func TestShrink_KeepsOnlyTheInstructionsThatMatter(t *testing.T) {
	t.Parallel()
	fails := func(s script) bool {
		return slices.Contains(s, "b") && slices.Contains(s, "k") && (slices.Contains(s, "e") || slices.Contains(s, "m"))
	}
	if got := shrink(parseScript("a; b; c; d; e; f; g; h; i; j; k; l; m; n"), fails); len(got) != 3 || !fails(got) {
		t.Errorf("the shrunk script is %q, want b, k, and one of e and m", got)
	}
}

func TestScript_DependsOnlyOnItsSeedAndCanBeReplayed(t *testing.T) {
	t.Parallel()
	if first := generate(1); !slices.Equal(parseScript(generate(1).String()), first) || slices.Equal(generate(2), first) {
		t.Errorf("seed 1 gives %q and then %q, and seed 2 gives %q", first, generate(1), generate(2))
	}
}

func TestScript_IsRefusedIfItIsMisspelled(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"sned subject=a", "send subject=a cuont=1"} {
		if parseScript(text).checkSpelling() == nil {
			t.Errorf("%q is accepted", text)
		}
	}
	var generated script
	for seed := range uint64(3000) {
		generated = append(generated, generate(5000+seed)...)
	}
	if err := generated.checkSpelling(); err != nil {
		t.Error(err)
	}
}
