package holdups_test

import (
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
)

func TestFind_DoesNotBlameARateLimitWhoseJobsCannotStart(t *testing.T) {
	t.Parallel()
	for unstarted, want := range map[int64]string{0: holdups.Limited, 20: holdups.HandlerSlow} {
		f := holdups.Facts{At: time.Now(), Subjects: []holdups.SubjectStatus{{Waiting: 300, AtWork: 52, Unstarted: unstarted, LimitedFor: time.Minute}}}
		f.Outbox.Leader, f.Subjects[0].Pattern, f.Subjects[0].PerSecond = "relay-1", "jobs.a", 20
		if got := holdups.Find(f); len(got) != 1 || got[0].Check != want {
			t.Errorf("with %d unstarted jobs: problems = %+v, want %s", unstarted, got, want)
		}
	}
}
