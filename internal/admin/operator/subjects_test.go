package operator

import (
	"context"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestSubjectPause_IsRenewedUntilTheWorkEnds(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	err := subjectPause{actor: "ada", pattern: "jobs.a"}.during(t.Context(), db, time.Second, func(context.Context) error {
		firstEnd := testenv.Value[time.Time](t, db, `SELECT min(until) FROM jetbox.subject_pause`)
		testenv.Eventually(t, "the subject to be paused after the first pause has ended", func() bool {
			return testenv.Value[bool](t, db, `SELECT now() > $1 AND jetbox.paused_until('jobs.a', '') IS NOT NULL`, firstEnd)
		})
		return nil
	})
	if left := testenv.Value[int](t, db, `SELECT count(*) FROM jetbox.subject_pause`); err != nil || left != 0 {
		t.Errorf("during = %v and leaves %d pauses, want none", err, left)
	}
}
