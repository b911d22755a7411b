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

func TestRun_BlocksAKeyOnlyOnceForABacklogThatIsTooOld(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	d := newDeployment(t)
	d.exec(`INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.a', true);
		INSERT INTO jetbox.outbox (message_id, subject, key, payload)
		SELECT jetbox.uuidv7_at(now() - days * interval '1 day'), 'jobs.a', 'k', to_json(days) FROM unnest('{42,41,40,0}'::int[]) days`)
	start(t, d.db, embedded.Config{}, record("jobs.a"))
	await(t, d.db, "3", `SELECT count(*) FROM jetbox.dead_letter`)
	await(t, d.db, "40 0", `SELECT string_agg(payload::text, ' ' ORDER BY id) FROM jetbox.waiting`)
	d.exec(`DELETE FROM jetbox.dead_letter`)
	d.awaitHandled("0")
}
