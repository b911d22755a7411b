package migrations_test

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// Fixture loaders and data migrations often disable triggers for their session.
func TestFunctions_EnqueueInASessionWithoutTriggers(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `SET LOCAL session_replication_role = replica; SET LOCAL ROLE jetbox_producer;
		SELECT jetbox.enqueue('jobs.a', '1'), jetbox.schedule('jobs.a', '2', now() + interval '1 hour'), jetbox.every('a', '@daily', 'jobs.a', '3')`)
	if n := count(t, db, `SELECT message_id FROM jetbox.outbox UNION SELECT message_id FROM jetbox.scheduled UNION SELECT message_id FROM jetbox.repeat`); n != 3 {
		t.Errorf("the functions stored %d different IDs, want 3", n)
	}
}
