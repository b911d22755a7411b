package migrations_test

import (
	"testing"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// youngDatabase returns a database whose inbox has never dropped a partition.
func youngDatabase(t *testing.T) *pgxpool.Pool {
	t.Helper()
	db := testenv.Database(t)
	must(t, db, `UPDATE jetbox.inbox_retention SET first_week = NULL; SELECT jetbox.keep_inbox()`)
	return db
}

func TestInbox_ProcessesAnIDOnceIfItsPartitionHasNeverExisted(t *testing.T) {
	t.Parallel()
	db := youngDatabase(t)
	for _, age := range []string{"50 years", "40 days", "-40 days", "-5000 years"} {
		id := ask[uuid.UUID](t, db, `SELECT jetbox.enqueue('jobs.a', '1', message_id => jetbox.uuidv7_at(now() - $1::text::interval))`, age)
		if n := count(t, db, `SELECT FROM jetbox.start_facts('worker', ARRAY[$1::uuid]) WHERE is_forgotten`, id); n != 0 {
			t.Errorf("a worker refuses an ID with an age of %s", age)
		}
		if first, second := ask[bool](t, db, claimSQL, id, "worker"), ask[bool](t, db, claimSQL, id, "worker"); !first || second {
			t.Errorf("an ID with an age of %s is claimed: %v, and claimed again: %v", age, first, second)
		}
	}
	must(t, db, `SELECT jetbox.maintain_inbox(NULL, '60 days')`)
	if n := count(t, db, `SELECT FROM jetbox.outbox WHERE jetbox.claim('worker', message_id::text, subject)`); n != 0 {
		t.Errorf("%d IDs are claimed again after more partitions were created", n)
	}
	if n := count(t, db, `SELECT FROM jetbox.pinned_id`); n != 0 {
		t.Errorf("%d IDs are still pinned, so their records do not expire", n)
	}
}

func TestInbox_RefusesAnIDWhosePartitionItHasDropped(t *testing.T) {
	t.Parallel()
	db := youngDatabase(t)
	id := ask[uuid.UUID](t, db, oldIDSQL)
	must(t, db, claimSQL, id, "worker")
	passRetention(t, db)
	if _, err := db.Exec(t.Context(), claimSQL, id, "worker"); err == nil {
		t.Error("an ID that the inbox has processed and forgotten is accepted")
	}
}

func TestCancel_StopsAJobWhoseIDIsAHashFromAnotherCentury(t *testing.T) {
	t.Parallel()
	db := youngDatabase(t)
	id := ask[uuid.UUID](t, db, `SELECT jetbox.enqueue('jobs.a', '1', message_id => jetbox.uuidv7_at('5000-01-01'))`)
	must(t, db, `SELECT jetbox.cancel_many(ARRAY[$1::uuid], '{jobs.a}', '{worker}')`, id)
	if ask[bool](t, db, claimSQL, id, "worker") {
		t.Error("the cancelled job is claimed")
	}
}
