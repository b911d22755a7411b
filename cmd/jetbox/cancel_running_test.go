package main

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

func TestCancel_WarnsThatAnErrorFilterSkipsRunningJobs(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	testenv.Exec(t, db, `SELECT jetbox.enqueue('jobs.a', '1');
		INSERT INTO jetbox.failed_attempt (message_id, consumer, attempt, error) SELECT message_id, 'worker', 1, 'timeout' FROM jetbox.outbox;
		INSERT INTO jetbox.running (message_id, consumer, subject, worker, attempt, expires_at)
		SELECT message_id, 'worker', subject, 'w', 2, now() + interval '1 hour' FROM jetbox.outbox`)
	var stderr strings.Builder
	err := db.AcquireFunc(t.Context(), func(c *pgxpool.Conn) error {
		return warnAboutSelection(t.Context(), console{stderr: &stderr}, c.Conn(), jobfilter.Filter{Error: "timeout"})
	})
	if err != nil || !strings.Contains(stderr.String(), "skipping 1 job") {
		t.Errorf("the warning is %q (error: %v), want it to count the running job", stderr.String(), err)
	}
}
