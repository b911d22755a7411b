package migrations_test

import (
	"testing"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestDeadLetter_CountsAsDiscardedWhenItIsDeleted(t *testing.T) {
	t.Parallel()
	const again = `WITH d AS (DELETE FROM jetbox.dead_letter RETURNING message_id, subject) SELECT jetbox.`
	for sql, want := range map[string]string{
		`DELETE FROM jetbox.dead_letter`:                                  "cancelled",
		`TRUNCATE jetbox.dead_letter`:                                     "cancelled",
		again + `enqueue(subject, '1', message_id => message_id) FROM d`:  "waiting",
		again + `schedule(subject, '1', message_id => message_id) FROM d`: "scheduled",
	} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			db := testenv.Database(t)
			must(t, db, `INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.a', true)`)
			id := wait(t, db, "jobs.a", "key", "due_at", "now()")
			must(t, db, `INSERT INTO jetbox.dead_letter (message_id, consumer, subject, reason) VALUES ($1, 'worker', 'jobs.a', 'broken')`, id)
			must(t, db, sql)
			if got := ask[string](t, db, `SELECT state FROM jetbox.job_status(ARRAY[$1::uuid])`, id); got != want {
				t.Errorf("after %s, the job is %s, want %s", sql, got, want)
			}
			if discarded := want == "cancelled"; discarded && (count(t, db, `SELECT FROM jetbox.waiting`) != 0 || ask[bool](t, db, claimSQL, id, "worker")) {
				t.Errorf("after %s, the job still blocks its key or can run", sql)
			}
		})
	}
}

func TestTakeSteps_SendsNoSecondOnDeadAfterTheInboxHasForgottenTheFirst(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	id := ask[uuid.UUID](t, db, `INSERT INTO jetbox.dead_letter (message_id, consumer, subject, reason, attempts)
		VALUES (jetbox.uuidv7_at(now() - interval '60 days'), 'worker', 'jobs.pay', 'broken', 1) RETURNING message_id`)
	must(t, db, `INSERT INTO jetbox.operator_action (actor, action, message_id, consumer, details) VALUES ('ada', 'redrive', $1, 'worker', '{"followed": true}')`, id)
	must(t, db, `SELECT jetbox.take_steps('worker', ARRAY[$1::uuid], '{true}', '{jobs.refund}', '{NULL}', '{NULL}', '{1}')`, id)
	if n := count(t, db, `SELECT FROM jetbox.outbox`); n != 0 {
		t.Errorf("%d steps were sent, want none", n)
	}
}
