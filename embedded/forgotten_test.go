package embedded_test

import (
	"context"
	"testing"

	"github.com/jetboxhq/jetbox/embedded"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestRun_NeitherCallsNorMergesIntoAJobWhoseInboxPartitionWasDropped(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	d := newDeployment(t)
	start(t, d.db, embedded.Config{}, inbox.Handle("jobs.a", func(_ context.Context, m inbox.Message[string]) (any, error) {
		if m.Payload != "new" {
			t.Error("the handler was called for the old job")
		}
		return "done", nil
	}))
	d.exec(`INSERT INTO jetbox.outbox (message_id, subject, payload, unique_key, wait)
		VALUES (jetbox.uuidv7_at(now() - interval '14 days'), 'jobs.a', '"old"', 'u', '1 hour')`)
	await(t, d.db, "1", `SELECT count(due_at) FROM jetbox.waiting`)
	d.await("the partition to be dropped", `SELECT first_day > now() - interval '14 days' FROM jetbox.maintain_inbox('1 day', '14 days')`)
	d.exec(`INSERT INTO jetbox.outbox (subject, payload, unique_key) VALUES ('jobs.a', '"new"', 'u')`)
	await(t, d.db, `"done"`, `SELECT min(result::text) FROM jetbox.inbox`)
	d.exec(`SELECT jetbox.send_again(message_id) FROM jetbox.waiting`)
	await(t, d.db, "1", `SELECT count(*) FROM jetbox.dead_letter`)
}
