package main

import (
	"regexp"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestCommands_DistinguishTheQueuesInTheFile(t *testing.T) {
	t.Parallel()
	v := vars{
		"DATABASE_URL": dsn(testenv.EmptyDatabase(t)), "NATS_URL": testenv.OwnNATS(t).URL(), "JETBOX_DATA_DIR": t.TempDir(),
		"JETBOX_CONFIG": yaml(t, `worker:
  queues: {bulk: {calls: 1}}
  handlers: [{subject: jobs.mail, exec: [cat]}, {subject: jobs.export, exec: [cat], queue: bulk}]`),
	}
	up := launch(t, v, "up", "--queues", "bulk")
	testenv.Eventually(t, "the banner", func() bool { return strings.Contains(up.stderr.String(), "\nIn another terminal") })
	if !regexp.MustCompile(`handlers +jobs.export\n`).MatchString(up.stderr.String()) {
		t.Errorf("the banner should list only the handler of the selected queue:\n%s", up.stderr.String())
	}

	rows := regexp.MustCompile(`\nbulk +worker-bulk +listening.*\ndefault +worker +unknown: there is no consumer worker `)
	testenv.Eventually(t, "a row for each queue in status", func() bool {
		_, stdout, _ := invoke(t, v, "status")
		return rows.MatchString(stdout)
	})

	if code, _, stderr := invoke(t, v, "pause", "consumer", "bulk"); code != exitUsage || !strings.Contains(stderr, "specify the consumer worker-bulk") {
		t.Errorf("pause consumer bulk = %d %q, want the name of the queue's consumer", code, stderr)
	}
	v["JETBOX_DATA_DIR"] = t.TempDir()
	launch(t, v, "up", "--queues", "default")
	testenv.Eventually(t, "the default queue", func() bool {
		_, stdout, _ := invoke(t, v, "status")
		return regexp.MustCompile(`default +worker +listening`).MatchString(stdout)
	})
	if code, _, stderr := invoke(t, v, "pause", "consumer"); code != exitOK || !strings.Contains(stderr, "consumer worker-bulk keeps running") {
		t.Errorf("pause consumer = %d %q, want it to name the other queue", code, stderr)
	}
}
