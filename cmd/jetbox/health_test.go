package main

import (
	"net"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestHealth_TellsReadyFromNotReady(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	i := install(t, "")
	ready := strings.TrimPrefix(launch(t, i.with(nil), "relay").address(t), "http://")
	testenv.Eventually(t, "a ready relay", func() bool {
		code, stdout, _ := invoke(t, vars{"HTTP_ADDR": ready}, "health")
		return code == exitOK && strings.Contains(stdout, `"ready":true`)
	})

	waiting := launch(t, vars{"DATABASE_URL": "postgres://u@127.0.0.1:1/app"}, "relay").address(t)
	code, _, stderr := invoke(t, vars{"HTTP_ADDR": strings.TrimPrefix(waiting, "http://")}, "health")
	if code != exitFailure || !strings.Contains(stderr, "relay") {
		t.Errorf("health = %d %q, want %d and the part that is not ready", code, stderr, exitFailure)
	}
}

func TestDaemons_TakeAPortAloneAsOneOfThisMachine(t *testing.T) {
	t.Parallel()
	nowhere := vars{"DATABASE_URL": "postgres://u@127.0.0.1:1/app"}
	url := launch(t, nowhere, "relay", "--http-addr", "0").address(t)
	host, port, err := net.SplitHostPort(strings.TrimPrefix(url, "http://"))
	if err != nil || host != "127.0.0.1" {
		t.Fatalf("the relay listens on %s, %v, want the loopback", url, err)
	}
	if _, _, stderr := invoke(t, vars{"HTTP_ADDR": port}, "health"); !strings.Contains(stderr, "relay") {
		t.Errorf("health of %s = %q, want the relay's answer", port, stderr)
	}
	code, _, stderr := invoke(t, nowhere, "relay", "--http-addr", port)
	if code != exitFailure || !strings.Contains(stderr, "use --http-addr 127.0.0.1:0") {
		t.Errorf("a second relay = %d %q, want %d and a flag that works", code, stderr, exitFailure)
	}
}

func TestHealth_FailsWhereNobodyListens(t *testing.T) {
	t.Parallel()
	for addr, want := range map[string]int{
		"127.0.0.1:1": exitFailure, "0.0.0.0:1": exitFailure, ":1": exitFailure,
		"127.0.0.1:0": exitUsage, "localhost": exitUsage,
	} {
		if code, _, stderr := invoke(t, vars{"HTTP_ADDR": addr}, "health"); code != want {
			t.Errorf("health of %s = %d %q, want %d", addr, code, stderr, want)
		}
	}
}
