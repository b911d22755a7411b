package main

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// The relay ends the jobs of the subject with a rule, and the worker ends the others.
func TestExpiry_IsCountedAndLogged(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	i := install(t, "worker: {handlers: [{subject: PREFIX.*, exec: ['true']}]}\nsubjects: [{subject: PREFIX.limited, per_second: 1}]")
	one[int](t, i.db, `WITH sent AS (INSERT INTO jetbox.outbox (subject, payload, headers)
		SELECT $1 || s, '1', json_build_object('Job-Expires-At', now()) FROM unnest('{.plain,.limited}'::text[]) s, generate_series(1, 30)) SELECT 1`, i.prefix)
	relay, worker := launch(t, i.with(nil), "relay"), launch(t, i.with(vars{"PATH": os.Getenv("PATH")}), "worker")
	i.awaitEnds(t, 60)
	status := strings.Join(strings.Fields(succeed(t, i.with(nil), "status")), " ")
	wantAll(t, "status", status, " 0 done per second", "EXPIRED worker 0 0 0 - 0 60")
	relay.stop()
	worker.stop()
	wantAll(t, "the relay's log", relay.stderr.String(), "jobs expired", i.prefix+".limited")
	wantAll(t, "the worker's log", worker.stderr.String(), "jobs expired", i.prefix+".plain")
	all, _, _ := strings.Cut(succeed(t, i.with(nil), "stats", "--json"), "\n")
	wantAll(t, "stats", all, `"done":0`, `"expired":60`)
}

func TestExpiry_IsShownAndWarnsOfAMoveBeyondIt(t *testing.T) {
	t.Parallel()
	i := install(t, "")
	at := time.Now().Add(time.Hour)
	id := one[string](t, i.db, `SELECT jetbox.schedule($1, '1', now() + interval '1 minute', headers => json_build_object('Job-Expires-At', $2::timestamptz))::text`, i.prefix+".a", at)
	wantAll(t, "show", succeed(t, i.with(nil), "show", id), at.Format(time.DateTime), "expiry time")
	for in, want := range map[string]bool{"30m": false, "2h": true} {
		if code, _, stderr := invoke(t, i.with(nil), "schedule", "move", id, in); code != exitOK || strings.Contains(stderr, "before it is due") != want {
			t.Errorf("schedule move %s = %d %q, want a warning: %t", in, code, stderr, want)
		}
	}
}

func TestStatus_CallsAWorkerWithoutRoomBusy(t *testing.T) {
	t.Parallel()
	for running, want := range map[int64]string{1: "busy", 0: "not requesting messages"} {
		f := holdups.Facts{
			Streams:  []holdups.Stream{{Name: "JOBS", Consumers: []holdups.Consumer{{Stream: "JOBS", Name: "worker", InHand: 5, Quiet: time.Minute}}}},
			Activity: []holdups.Activity{{Subject: "jobs.a", Waiting: 5, Running: running}},
		}
		place := consumerPlace{stream: "JOBS", name: "worker"}
		if r := place.report(t.Context(), f, nil, nil); !strings.HasPrefix(r.workers(f.Jobs()), want) {
			t.Errorf("with %d running jobs, the workers are %q, want %q", running, r.workers(f.Jobs()), want)
		}
	}
}
