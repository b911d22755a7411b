package inbox_test

import (
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// bookSQL is a handler that also needs a table.
const bookSQL = `CREATE OR REPLACE FUNCTION book(m jetbox.message) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
	INSERT INTO effect (message_id) VALUES (m.message_id);
	IF m.payload::text = '"bad"' THEN
		INSERT INTO nowhere VALUES (1);
	END IF;
END $$`

func TestWorker_CountsAttemptsWhileTheDatabaseLacksWhatItsHandlerNeeds(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for name, sql := range map[string][2]string{
		"its function": {`DROP FUNCTION book`, bookSQL},
		"a table":      {`ALTER TABLE effect RENAME TO away`, `ALTER TABLE away RENAME TO effect`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := newEnv(t)
			e.exec(bookSQL)
			cfg := e.config()
			cfg.MaxAttempts, cfg.RetryDelay = 100, 100*time.Millisecond
			w, _ := e.startOn(e.db, e.dial, cfg, inbox.SQLFunction(e.subject("n"), "book"))
			testenv.Eventually(t, "the worker", func() bool { return w.Ready(t.Context()) == nil })
			e.exec(sql[0])
			for range 20 {
				e.publish("n", "1")
			}
			e.eventuallyCount(20, `SELECT count(*) FROM jetbox.failed_attempt WHERE attempt = 2 AND kind = 'failed'`)
			e.wantCount(0, "deferrals", `SELECT count(*) FROM jetbox.failed_attempt WHERE attempt = 0`)
			e.exec(sql[1])
			e.eventuallySettled()
			e.wantEffects(20)
			e.wantNoTrace()
		})
	}
}

func TestWorker_UsesNoAttemptWhenALockTimeoutExpires(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	e.exec(bookSQL + `; ALTER FUNCTION book SET lock_timeout = '10ms'`)
	migration := e.holdLock(`LOCK TABLE effect`)
	cfg := e.config()
	cfg.MaxAttempts = 1
	e.start(cfg, inbox.SQLFunction(e.subject("n"), "book"))
	e.publish("n", "1")
	e.eventuallyCount(1, `SELECT count(*) FROM jetbox.failed_attempt WHERE attempt = 0`)
	if err := migration.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	e.eventuallySettled()
	e.wantEffects(1)
}

// The table is missing for one message alone: it must not hold up the others for ever.
func TestWorker_GivesUpAMessageThatAloneNeedsWhatIsMissing(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	e := newEnv(t)
	e.exec(bookSQL)
	cfg := e.config()
	cfg.MaxAttempts = 2
	e.start(cfg, inbox.SQLFunction(e.subject("n"), "book"))
	bad := e.publish("n", `"bad"`)
	done := 0
	testenv.Eventually(t, "the dead letter", func() bool {
		e.publish("n", "1")
		done++
		return query[bool](e, `SELECT EXISTS (SELECT FROM jetbox.dead_letter WHERE message_id = $1)`, bad)
	})
	e.eventuallySettled()
	e.wantEffects(done)
}

func TestWorker_UsesNoAttemptBehindARowLockWhileOtherMessagesSucceed(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	e := newEnv(t)
	e.exec(`CREATE TABLE account (id int PRIMARY KEY); INSERT INTO account VALUES (1), (2);
		CREATE FUNCTION touch(m jetbox.message) RETURNS json LANGUAGE sql SET lock_timeout = '10ms' AS $$
			UPDATE account SET id = id WHERE id = m.payload::text::int; SELECT m.payload $$`)
	application := e.holdLock(`UPDATE account SET id = id WHERE id = 1`)
	cfg := e.config()
	cfg.MaxAttempts = 1
	e.start(cfg, inbox.SQLFunction(e.subject("n"), "touch"))
	blocked := e.publish("n", "1")
	e.eventuallyCount(1, `SELECT count(*) FROM jetbox.failed_attempt WHERE attempt = 0`)
	e.publish("n", "2")
	e.eventuallyCount(1, `SELECT count(*) FROM jetbox.inbox`)
	e.eventuallyCount(1, `SELECT count(*) FROM jetbox.failed_attempt WHERE attempt = 0 AND failed_at > (SELECT max(processed_at) FROM jetbox.inbox)`)
	if err := application.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	e.eventuallySettled()
	e.wantCount(1, "records of the blocked message", `SELECT count(*) FROM jetbox.inbox WHERE message_id = $1`, blocked)
}
