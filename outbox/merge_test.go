package outbox_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox"
)

func awaitRule(t *testing.T, db *pgxpool.Pool, want string) {
	t.Helper()
	const sql = `SELECT string_agg(key || '=' || value, ' ' ORDER BY key) FROM jetbox.subject s, jsonb_each_text(jetbox.merged_settings(s)) WHERE value <> 'false'`
	testenv.Eventually(t, "the rule "+want, func() bool { return testenv.Value[string](t, db, sql) == want })
}

func withRule(program string, r outbox.Rule) outbox.RelayConfig {
	r.Pattern = "jobs.a"
	return outbox.RelayConfig{Program: program, Subjects: []outbox.Rule{r}}
}

func TestRule_HasTheStrictestSettingsOfTheRunningProcesses(t *testing.T) {
	t.Parallel()
	for want, rules := range map[string][2]outbox.Rule{
		"at_once=8 ordered=true":                   {{AtOnce: 8}, {AtOnce: 16, Ordered: true}},
		"at_once_per_key=2 per_second_per_key=0.5": {{AtOncePerKey: 2, PerSecondPerKey: 3}, {PerSecondPerKey: 0.5}},
		"ordered=true":                             {{Ordered: true}, {Ordered: true, SkipDead: true}},
		"burst=5 per_second=10":                    {{PerSecond: 20, Burst: 5}, {PerSecond: 10, Burst: 50}},
		"per_second=10":                            {{PerSecond: 10}, {PerSecond: 10, Burst: 50}},
		"at_once=1 burst=50 per_second=10":         {{AtOnce: 1}, {PerSecond: 10, Burst: 50}},
		"at_once=3 ordered=true skip_dead=true":    {{Ordered: true, SkipDead: true, AtOnce: 3}, {Ordered: true, SkipDead: true}},
	} {
		for first := range rules {
			t.Run(fmt.Sprint(want, first), func(t *testing.T) {
				t.Parallel()
				db := testenv.Database(t)
				declare(t, db, withRule("billing", rules[first]))
				declare(t, db, withRule("search", rules[1-first]))
				awaitRule(t, db, want)
			})
		}
	}
}

func TestRule_KeepsTheOrderOfAWiderRuleInAnotherProcess(t *testing.T) {
	t.Parallel()
	wide := outbox.Rule{Pattern: "jobs.a.>", Ordered: true}
	for want, rules := range map[string][2]outbox.Rule{
		"t 4 subject": {wide, {Pattern: "jobs.a.x", AtOnce: 4}},
		"f 4":         {wide, {Pattern: "jobs.a.x", AtOnce: 4, Override: true}},
		"f 40":        {{Pattern: "jobs.>", AtOnce: 16}, {Pattern: "jobs.a.x", AtOnce: 40}},
	} {
		for first := range rules {
			db := testenv.Database(t)
			declare(t, db, outbox.RelayConfig{Program: "billing", Subjects: rules[first : first+1]})
			declare(t, db, outbox.RelayConfig{Program: "search", Subjects: rules[1-first : 2-first]})
			const sql = `SELECT concat_ws(' ', ordered, at_once, (SELECT max(setting) FROM jetbox.rule_difference)) FROM jetbox.subject WHERE pattern = 'jobs.a.x'`
			if got := testenv.Value[string](t, db, sql); got != want {
				t.Errorf("with %v, of which number %d starts first, the narrow rule and its difference are %q, want %q", rules, first, got, want)
			}
		}
	}
}

func TestRule_IsRelaxedOnlyWhenTheStricterProcessHasStopped(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := testenv.Database(t)
	stopOld := declare(t, db, withRule("", outbox.Rule{AtOnce: 1, Ordered: true}))
	declare(t, db, withRule("", outbox.Rule{AtOnce: 8}))
	awaitRule(t, db, "at_once=1 ordered=true")
	stopOld()
	awaitRule(t, db, "at_once=8")
}

func TestRule_KeepsAnOperatorsChangeWhileProcessesComeAndGo(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := testenv.Database(t)
	declare(t, db, withRule("", outbox.Rule{AtOnce: 8}))
	testenv.Exec(t, db, `UPDATE jetbox.subject SET at_once = 20`)
	declare(t, db, withRule("", outbox.Rule{AtOnce: 8}))()
	awaitRule(t, db, "at_once=20")

	testenv.Exec(t, db, `UPDATE jetbox.subject SET at_once = 2; UPDATE jetbox.program SET from_worker = false`) // a relay now declares the program
	abort := declare(t, db, withRule("", outbox.Rule{AtOnce: 8, Ordered: true}))
	awaitRule(t, db, "at_once=2 ordered=true")
	abort()
	testenv.Eventually(t, "the process to be gone", func() bool { return testenv.Value[bool](t, db, `SELECT jetbox.has_stopped_rules()`) })
	testenv.Exec(t, db, `SELECT jetbox.merge_rules('{}', NULL)`)
	awaitRule(t, db, "at_once=2")
}

func TestSchedule_NeverReplacesAnotherSubjectsUnlessItsProgramHadIt(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	version := func(program, name, subject string) outbox.RelayConfig {
		return outbox.RelayConfig{Program: program, Repeat: []outbox.Repeat{{Name: name, Cron: "@daily", Subject: subject}}}
	}
	testenv.Exec(t, db, `SELECT jetbox.every('manual', '@daily', 'jobs.manual', '1')`)
	declare(t, db, version("billing", "cleanup", "jobs.old"))()
	declare(t, db, version("billing", "cleanup", "jobs.new"))()
	for name, fix := range map[string]string{"cleanup": "from program billing", "manual": "jetbox schedule cancel manual"} {
		err := outbox.Declare(t.Context(), db.Config().ConnConfig, version("search", name, "jobs.search"), func() { t.Fatal("the worker may start") })
		if !strings.Contains(fmt.Sprint(err), fix) {
			t.Errorf("Declare returned %v, want a refusal with %q", err, fix)
		}
	}
	if got := testenv.Value[string](t, db, `SELECT string_agg(subject, ' ' ORDER BY name) FROM jetbox.repeat`); got != "jobs.new jobs.manual" {
		t.Errorf("the schedules enqueue %s", got)
	}
}
