package daemon

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/outbox"
)

func TestDeclared_ReportsAMissingRuleOnlyAfterADeploymentCouldHaveFinished(t *testing.T) {
	t.Parallel()
	missing := []string{"rule jobs.a"}
	older, current := comparison{missing, "old", false}, comparison{missing, "new", true}
	for name, tt := range map[string]struct {
		before, then comparison
		grace        time.Duration
	}{
		"the relay has not been replaced yet":  {comparison{}, older, 2 * time.Minute},
		"a new relay lacks the rule too":       {older, current, 5 * time.Second},
		"a new relay has removed the rule":     {comparison{leader: "old"}, current, 15 * time.Minute},
		"no relay has been running for a time": {comparison{}, current, 5 * time.Second},
	} {
		var out strings.Builder
		log, now := slog.New(slog.NewTextHandler(&out, nil)), time.Now()
		d := NewDeclared(outbox.RelayConfig{Subjects: []outbox.Rule{{Pattern: "jobs.a"}}})
		d.note(tt.before, now.Add(-time.Minute), log)
		d.note(tt.then, now, log)
		if d.note(tt.then, now.Add(tt.grace-time.Second), log); out.Len() > 0 || len(d.overdue) > 0 {
			t.Errorf("%s: the rule is reported too early: %s", name, &out)
		}
		d.note(tt.then, now.Add(tt.grace), log)
		d.note(tt.then, now.Add(2*tt.grace), log)
		if strings.Count(out.String(), "rule jobs.a") != 1 || len(d.overdue) != 1 {
			t.Errorf("%s: %v is overdue and the log is %q, want one warning", name, d.overdue, &out)
		}
		if d.note(comparison{leader: "fixed"}, now, log); len(d.overdue) > 0 || d.isWaiting() {
			t.Errorf("%s: %v is still overdue after the fix", name, d.overdue)
		}
	}
}
