package migrations_test

import (
	"testing"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestMaintainInbox_RemembersAFinishedJobWhileTheOutboxHasIt(t *testing.T) {
	t.Parallel()
	for name, idSQL := range map[string]string{"UUIDv7": `jetbox.uuidv7_at(now() - interval '12 days')`, "another ID": `gen_random_uuid()`} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := testenv.Database(t)
			id := testenv.Value[uuid.UUID](t, db, `INSERT INTO jetbox.outbox (message_id, subject, payload, created_at)
				VALUES (`+idSQL+`, 'jobs.pay', '1', now() - interval '12 days') RETURNING message_id`)
			must(t, db, `INSERT INTO jetbox.inbox (message_id, consumer, day, subject, processed_at)
				VALUES ($1, 'worker', jetbox.inbox_day($1), 'jobs.pay', now() - interval '12 days')`, id)
			stateAfterMaintenance := func() string {
				for range 4 {
					must(t, db, `SELECT jetbox.maintain_inbox('2 days', '14 days')`)
				}
				return testenv.Value[string](t, db, `SELECT state FROM jetbox.job_status(ARRAY[$1::uuid])`, id)
			}
			if got := stateAfterMaintenance(); got != "done" {
				t.Errorf("while the outbox has the job, it is %s, want done", got)
			}
			must(t, db, `TRUNCATE jetbox.outbox`)
			if got := stateAfterMaintenance(); got != "unknown" {
				t.Errorf("after the outbox has removed the job, it is %s, want unknown", got)
			}
		})
	}
}

func TestTakeSteps_SendsOnDeadForAForgottenJobOnlyIfItIsKnownToHaveFailed(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	for attempts := range 2 {
		id := testenv.Value[uuid.UUID](t, db, `INSERT INTO jetbox.dead_letter (message_id, consumer, subject, payload, reason, attempts)
			VALUES (jetbox.uuidv7_at(now() - interval '40 days'), 'worker', 'jobs.pay', '1', 'too old', $1) RETURNING message_id`, attempts)
		must(t, db, `SELECT jetbox.take_steps('worker', ARRAY[$1::uuid], '{true}', '{jobs.refund}', '{NULL}', '{NULL}', '{1}')`, id)
		steps := testenv.Value[int](t, db, `SELECT count(*) FROM jetbox.outbox WHERE came_from = $1`, id)
		followed := testenv.Value[bool](t, db, `SELECT followed FROM jetbox.dead_letter WHERE message_id = $1`, id)
		if steps != attempts || followed != (attempts > 0) {
			t.Errorf("after %d failed attempts, %d steps were sent and followed is %t", attempts, steps, followed)
		}
	}
}
