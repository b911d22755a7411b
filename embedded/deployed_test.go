package embedded_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/embedded"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox"
)

func TestListen_RefusesToStartBesideTheHandlersOldName(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	start(t, db, embedded.Config{}, succeed("jobs.mail").Listen("orders.>"))
	err := embedded.Run(t.Context(), db, embedded.Config{Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)}, succeed("jobs.new").Listen("orders.>"))
	if !strings.Contains(fmt.Sprint(err), "jetbox listener remove jobs.mail") {
		t.Errorf("Run = %v, want a refusal that names the fix", err)
	}
	await(t, db, "jobs.mail", `SELECT string_agg(subject, ' ') FROM jetbox.listener`)
}

func TestListen_EndsWhenItsJobsBecomeDeadLettersWithoutAHandler(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db, cfg := testenv.Database(t), embedded.Config{Worker: inbox.WorkerConfig{FilterSubjects: []string{"jobs.>"}, UnhandledTimeout: time.Second}}
	start(t, db, cfg, succeed("jobs.other"), succeed("jobs.mail").Listen("orders.>"))()
	start(t, db, cfg, succeed("jobs.other"))
	jobs := publishEvent(t.Context(), t, db, orderPlaced.Message(1))
	if len(jobs) != 1 {
		t.Fatalf("the event has %d jobs, want one for the removed handler", len(jobs))
	}
	wantOutcome(t, db, jobs[0], "dead null")
	if jobs = publishEvent(t.Context(), t, db, orderPlaced.Message(2)); len(jobs) != 0 {
		t.Errorf("a later event has %d jobs, want none", len(jobs))
	}
}

func TestDeployment_AppliesAStricterRuleUntilItIsAborted(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := testenv.Database(t)
	version := func(r outbox.Rule) embedded.Config {
		return embedded.Config{Relay: outbox.RelayConfig{Subjects: []outbox.Rule{r}}}
	}
	const ruleSQL = `SELECT concat_ws(' ', ordered, at_once) FROM jetbox.subject`
	start(t, db, version(outbox.Rule{Pattern: "jobs.a", AtOnce: 8}), succeed("jobs.a"))
	abort := start(t, db, version(outbox.Rule{Pattern: "jobs.a", AtOnce: 16, Ordered: true}), succeed("jobs.a"))
	if got := testenv.Value[string](t, db, ruleSQL); got != "t 8" {
		t.Errorf("the rule is %q when the new version is ready, want it to be ordered with the lower limit", got)
	}
	abort()
	await(t, db, "f 8", ruleSQL)
}

func TestSchedule_OfTwoProgramsThatStartTogetherIsRefusedForOne(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db, ended := testenv.Database(t), make(chan error, 2)
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	for _, name := range []string{"billing", "search"} {
		cfg := embedded.Config{Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler), Worker: inbox.WorkerConfig{Consumer: name}}
		cfg.Relay.Repeat = []outbox.Repeat{{Name: "cleanup", Cron: "@daily", Subject: "jobs." + name}}
		go func() { ended <- embedded.Run(ctx, db, cfg, succeed("jobs."+name)) }()
	}
	if err := <-ended; !strings.Contains(fmt.Sprint(err), "choose another name") {
		t.Errorf("Run = %v, want a refusal", err)
	}
	await(t, db, "1", `SELECT count(*) FROM jetbox.repeat`)
	stop()
	if err := <-ended; err != nil {
		t.Errorf("the other program ended with %v", err)
	}
}

func TestKeylessRun_WaitsInLineButNotForDeadLetters(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	d, release := newDeployment(t), make(chan struct{})
	d.exec(`INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.a', true)`)
	start(t, d.db, embedded.Config{}, inbox.On("jobs.a", func(ctx context.Context, m inbox.Message[string]) (any, error) {
		if m.Payload == "slow" {
			select {
			case <-release:
			case <-ctx.Done():
			}
		}
		if m.Payload != "good" {
			return nil, inbox.Permanent(errors.New("broken"))
		}
		return nil, nil
	}))
	const countsSQL = `SELECT format('%s done, %s dead, %s in line', (SELECT count(*) FROM jetbox.inbox), (SELECT count(*) FROM jetbox.dead_letter), (SELECT count(*) FROM jetbox.waiting))`
	d.exec(`SELECT jetbox.every('good', '@yearly', 'jobs.a', '"good"'), jetbox.every('bad', '@yearly', 'jobs.a', '"bad"')`)
	d.exec(`SELECT jetbox.run_now('bad'); SELECT jetbox.enqueue('jobs.a', '"good"')`)
	await(t, d.db, "1 done, 1 dead, 0 in line", countsSQL)

	d.exec(`SELECT jetbox.enqueue('jobs.a', '"slow"'); SELECT jetbox.enqueue('jobs.a', '"good"'); SELECT jetbox.run_now('good'); SELECT jetbox.run_now('good')`)
	await(t, d.db, "1 done, 1 dead, 4 in line", countsSQL)
	close(release)
	await(t, d.db, "3 done, 2 dead, 2 in line", countsSQL) // the runs have passed the dead letter, and the plain job has not
	d.exec(`SELECT jetbox.run_now('good')`)
	await(t, d.db, "4 done, 2 dead, 2 in line", countsSQL)
}

func TestIdempotencyKey_SurvivesARenameDuringACall(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	d, keys := newDeployment(t), make(chan string, 10)
	run := func(consumer string) (stop func()) {
		cfg := embedded.Config{Worker: inbox.WorkerConfig{Consumer: consumer, DrainTimeout: time.Second}}
		return start(t, d.db, cfg, inbox.On("jobs.pay", func(ctx context.Context, m inbox.Message[int]) (any, error) {
			keys <- m.IdempotencyKey()
			<-ctx.Done()
			return nil, ctx.Err()
		}))
	}
	stop := run("worker")
	d.send("jobs.pay", 1)
	first := <-keys
	stop()
	run("billing")
	if second := <-keys; second != first {
		t.Errorf("the key has changed from %s to %s", first, second)
	}
}
