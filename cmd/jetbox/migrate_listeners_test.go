package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestMigrateUp_StoresListenersAndSkipsARename(t *testing.T) {
	t.Parallel()
	i, path := install(t, ""), filepath.Join(t.TempDir(), "jetbox.yaml")
	for _, tt := range []struct {
		handler, says string
		code          int
	}{
		{"{subject: jobs.mail, listen: [orders.>], exec: [cat]}", "listeners stored: 1", exitOK},
		{"{subject: jobs.new, listen: [orders.>], exec: [cat]}", " listener remove jobs.mail", exitOK},
		{"{subject: jobs.>, listen: [users.>], exec: [cat]}", "single subject", exitFailure},
		{"{subject: jobs.new, lisen: [users.>], exec: [cat]}", "the listeners were not stored", exitUsage},
	} {
		if err := os.WriteFile(path, []byte("worker: {handlers: ["+tt.handler+"]}"), 0o600); err != nil {
			t.Fatal(err)
		}
		if code, _, stderr := invoke(t, i.vars, "migrate", "up", "--config", path); code != tt.code || !strings.Contains(stderr, tt.says) {
			t.Errorf("migrate up with %s = %d %s, want %d and %q", tt.handler, code, stderr, tt.code, tt.says)
		}
		if got := one[string](t, i.db, `SELECT string_agg(subject, ' ') FROM jetbox.listener`); got != "jobs.mail" {
			t.Errorf("after %s, the listeners are %s", tt.handler, got)
		}
	}
}
