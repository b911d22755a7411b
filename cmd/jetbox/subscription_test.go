package main

import (
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestSubscription_ShowsAGapAndAcceptsItOnlyWhenConfirmed(t *testing.T) {
	t.Parallel()
	i := install(t, "")
	testenv.Exec(t, i.db, `INSERT INTO jetbox.subscription (stream, incarnation, complete_until, gap_until)
		VALUES ('ORDERS', 1, '2026-01-01T10:00:00Z', '2026-01-01T11:00:00Z')`)
	const period = "from 2026-01-01T10:00:00Z to 2026-01-01T11:00:00Z"
	for _, tt := range []struct {
		line, says string
		accepted   bool
	}{
		{"subscription list", "gap", false},
		{"status", "jetbox replay --yes --since 2026-01-01T09:59:00Z", false},
		{"doctor", period, false},
		{"subscription accept-gap ORDERS", "add --yes", false},
		{"subscription accept-gap OTHER --yes", "no subscription to stream OTHER", false},
		{"subscription accept-gap ORDERS --yes", period, true},
	} {
		_, stdout, stderr := invoke(t, i.with(nil), strings.Fields(tt.line)...)
		if said := strings.Join(strings.Fields(stdout+stderr), " "); !strings.Contains(said, tt.says) {
			t.Errorf("jetbox %s says %q, want %q in it", tt.line, said, tt.says)
		}
		accepted := testenv.Value[bool](t, i.db, `SELECT gap_accepted AND EXISTS (SELECT FROM jetbox.operator_action WHERE action = 'accept gap') FROM jetbox.subscription`)
		if accepted != tt.accepted {
			t.Errorf("after jetbox %s, the gap is accepted and audited: %v, want %v", tt.line, accepted, tt.accepted)
		}
	}
}
