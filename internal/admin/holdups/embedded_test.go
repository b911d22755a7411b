package holdups

import (
	"strings"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/daemon"
	"github.com/jetboxhq/jetbox/internal/nats/fleet"
)

func TestEmbeddedServers_ShowsWhatLiveProcessesReport(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ trouble, leader, level, next string }{
		{"write jetbox.probe: no space left on device", "", Stopped, "disk is full"},
		{"write jetbox.probe: no space left on device", "another process", Slow, "disk is full"},
		{"connection refused: each needs --advertise HOST:PORT", "another process", Slow, "--advertise"},
	} {
		details := daemon.Details{Trouble: tt.trouble}
		f := Facts{Daemons: []daemon.Alive{
			{Kind: fleet.DaemonKind, Host: "live", Details: details},
			{Kind: fleet.DaemonKind, Host: "dead", Details: details, Silent: time.Hour},
			{Kind: "worker", Host: "worker", Details: details},
		}}
		f.Outbox.Leader = tt.leader
		got := f.embeddedServers()
		if len(got) != 1 || got[0].Level != tt.level || !strings.Contains(got[0].What, "on live") ||
			!strings.Contains(got[0].Why, tt.trouble) || !strings.Contains(got[0].Next, tt.next) {
			t.Errorf("problems = %+v, want one of level %s that quotes %q and advises %q", got, tt.level, tt.trouble, tt.next)
		}
	}
}
