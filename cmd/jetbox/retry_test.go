package main

import (
	"strings"
	"testing"
)

func TestRetry_SaysHowManyMessagesItTries(t *testing.T) {
	t.Parallel()
	i := install(t, "")
	execute(t, i.db, `INSERT INTO jetbox.outbox (subject, payload) SELECT 'jobs.a', '1' FROM generate_series(1, 3)`)
	execute(t, i.db, `INSERT INTO jetbox.failed_attempt (message_id, consumer, attempt, error, retry_at)
		SELECT message_id, 'w', 1, CASE WHEN id = min(id) OVER () THEN 'no such customer' ELSE 'http billing.example: EOF' END, now() + interval '1 hour' FROM jetbox.outbox`)
	if code, _, stderr := invoke(t, i.with(nil), "retry"); code != exitUsage || !strings.Contains(stderr, "or add --all") {
		t.Errorf("retry = %d %q, want it to ask which messages", code, stderr)
	}
	for _, tt := range []struct{ args, want string }{
		{"--error billing.example --dry-run", "would retry 2 jobs now\n"},
		{"--error billing.example", "2 jobs queued for an immediate retry, "},
		{"--all", "1 job queued for an immediate retry, "},
		{"--all", "0 jobs queued for an immediate retry, "},
	} {
		if got := succeed(t, i.with(nil), append([]string{"retry"}, strings.Fields(tt.args)...)...); !strings.HasPrefix(got, tt.want) {
			t.Errorf("retry %s = %q, want %q", tt.args, got, tt.want)
		}
	}
}
