package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestDeprecatedSettings_ChangeNothingAndSaySo(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "jetbox.yaml")
	if err := os.WriteFile(file, []byte("relay: {confirm_consumer: worker, confirm_stream: JOBS}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	stderr := &output{}
	env := vars{"JETBOX_CONFIRM_CONSUMER": "worker"}
	s := daemonFlags{Config: file, deprecatedFlags: deprecatedFlags{ConfirmConsumer: "worker"}}.settings(console{environ: env.environ(), stderr: stderr})
	if len(s.mistakes) > 0 {
		t.Errorf("mistakes %v, want none", s.mistakes)
	}
	for _, name := range []string{"--confirm-consumer", "JETBOX_CONFIRM_CONSUMER", "relay.confirm_consumer", "relay.confirm_stream"} {
		if !strings.Contains(stderr.String(), name) {
			t.Errorf("the log does not name %s: %s", name, stderr)
		}
	}
	if code, _, stderr := invoke(t, nil, "relay", "--confirm-consumer", "worker"); code != exitUsage || strings.Contains(stderr, "unknown flag") {
		t.Errorf("relay --confirm-consumer = %d %s, want it to miss only the database", code, stderr)
	}
	if code, _, stderr := invoke(t, vars{"LOG_LEVEL": "loud"}, "relay", "--confirm-consumer", "worker"); code != exitUsage || !strings.Contains(stderr, "LOG_LEVEL") {
		t.Errorf("with a wrong LOG_LEVEL too: %d %s, want both named", code, stderr)
	}
}

func TestPauseAndResume_TakeTheirOldWords(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{
		"pause":                     "pause consumer",
		"resume --json":             "resume consumer --json",
		"pause --for 10m relay":     "pause relay --for 10m",
		"resume --json relay":       "resume relay --json",
		"pause --consumer relay":    "pause consumer --consumer relay",
		"pause relay --for 10m":     "pause relay --for 10m",
		"pause --help":              "pause --help",
		"schedule pause --json all": "schedule pause --json all",
	} {
		stderr := &output{}
		got := strings.Join(today(strings.Fields(line), console{stderr: stderr}), " ")
		if got != want || (got != line) != strings.Contains(stderr.String(), "this syntax is deprecated: use jetbox") {
			t.Errorf("jetbox %s means jetbox %s and says %q, want %s", line, got, stderr, want)
		}
	}
	i := install(t, "")
	if got := succeed(t, i.with(nil), "pause", "--for", "10m", "relay"); !strings.Contains(got, "for 10m") {
		t.Errorf("pause = %s", got)
	}
}
