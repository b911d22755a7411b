package migrations_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats-server/v2/server"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

const (
	giveTurnsSQL = `SELECT more FROM jetbox.give_turns('infinity')`
	startAllSQL  = `SELECT jetbox.take_turns(array_agg(message_id), array_agg(''::text)) FROM jetbox.waiting WHERE turn_at IS NOT NULL`
)

// backlog adds n messages with the given key to a line of jetbox.waiting.
func backlog(t *testing.T, db *pgxpool.Pool, n int, pattern, line, key string) {
	t.Helper()
	must(t, db, `INSERT INTO jetbox.waiting (id, message_id, pattern, line, subject, key, payload, due_at)
		SELECT nextval('jetbox.outbox_id_seq'), jetbox.uuidv7(), $1, $2, 'jobs.a', $3, '1', now() FROM generate_series(1, $4::int)`, pattern, line, key, n)
	must(t, db, `INSERT INTO jetbox.waiting_line VALUES ($1, $2, now())`, pattern, line)
}

func TestRateLimit_RefillsAsMessagesStartHoweverLongTheyRun(t *testing.T) {
	t.Parallel()
	for column, line := range map[string]string{"per_second": "", "per_second_per_key": "key"} {
		t.Run(column, func(t *testing.T) {
			t.Parallel()
			db := testenv.Database(t)
			must(t, db, `INSERT INTO jetbox.subject (pattern, `+column+`) VALUES ('jobs.a', 0.001)`)
			backlog(t, db, 30, "jobs.a", line, "key")
			pass := func() { passTime(t, db, "1000 seconds") }
			for want := int64(1); want <= 15; want++ {
				must(t, db, giveTurnsSQL)
				pass() // the message does not start for a long time, which must not earn a token
				must(t, db, startAllSQL)
				must(t, db, giveTurnsSQL)
				if n := count(t, db, hasTurnSQL); n != want {
					t.Fatalf("%d messages have their turn, want %d", n, want)
				}
				pass()
			}
		})
	}
}

func TestRateLimit_RefundsTheTokenOfAMessageThatIsCancelledBeforeItStarts(t *testing.T) {
	t.Parallel()
	for column, line := range map[string]string{"per_second": "", "per_second_per_key": "key"} {
		for _, delivery := range []string{startAllSQL, ``} {
			db := testenv.Database(t)
			must(t, db, `INSERT INTO jetbox.subject (pattern, `+column+`) VALUES ('jobs.a', 0.001);
				INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ('JOBS', '^jobs', true)`)
			backlog(t, db, 3, "jobs.a", line, "key")
			must(t, db, giveTurnsSQL)
			must(t, db, `SELECT jetbox.cancel_many(ARRAY[message_id], ARRAY[subject], '{w}') FROM jetbox.waiting WHERE turn_at IS NOT NULL;
				UPDATE jetbox.inbox SET processed_at = now() - interval '1 minute'; `+delivery)
			must(t, db, `SELECT jetbox.end_known_turns()`)
			must(t, db, giveTurnsSQL)
			if got := ask[string](t, db, `SELECT count(turn_at) || ' of ' || count(*) FROM jetbox.waiting`); got != "1 of 2" {
				t.Errorf("%s, delivered: %t: %s messages have their turn, want 1 of 2", column, delivery != "", got)
			}
		}
	}
}

func TestRateLimit_CountsATurnAsStartedWhileItsTransactionIsOpen(t *testing.T) {
	t.Parallel()
	const unstartedSQL = `SELECT jetbox.count_unstarted('jobs.a', NULL, '{}')`
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.subject (pattern, per_second) VALUES ('jobs.a', 0.001)`)
	backlog(t, db, 2, "jobs.a", "", "key")
	must(t, db, giveTurnsSQL)
	tx, err := db.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	_, err = tx.Exec(t.Context(), `SELECT jetbox.take_turns(array_agg(message_id), array_agg(''::text), ends_here => true) FROM jetbox.waiting WHERE turn_at IS NOT NULL`)
	during := ask[int](t, db, unstartedSQL)
	if err := errors.Join(err, tx.Rollback(t.Context())); err != nil {
		t.Fatal(err)
	}
	if after := ask[int](t, db, unstartedSQL); during != 0 || after != 1 {
		t.Errorf("%d turns are unstarted during the transaction and %d after its rollback, want 0 and 1", during, after)
	}
}

func TestRateLimit_IsNotUsedUpByMessagesThatCannotStart(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for name, hold := range map[string]string{
		"paused":    `SELECT jetbox.set_subject_pause('jobs.a', 'noisy', '', '^jobs[.]a$', '1 hour', 'test')`,
		"unhandled": `UPDATE jetbox.waiting SET subject = 'jobs.typo'; SELECT jetbox.note_unhandled('JOBS', 'worker', '{jobs.typo}', '10 minutes')`,
		"cancelled": `INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ('JOBS', '^jobs', true);
			INSERT INTO jetbox.inbox (message_id, consumer, day, subject, ended_as, cancelled)
			SELECT message_id, 'worker', jetbox.inbox_day(message_id), subject, 'cancelled', true FROM jetbox.waiting`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := testenv.Database(t)
			must(t, db, `INSERT INTO jetbox.subject (pattern, per_second) VALUES ('jobs.*', 0.001)`)
			backlog(t, db, 3000, "jobs.*", "", "noisy")
			must(t, db, hold)
			backlog(t, db, 1, "jobs.*", "", "quiet")
			for range 3 {
				must(t, db, giveTurnsSQL)
			}
			if got := ask[string](t, db, `SELECT coalesce(string_agg(key, ' '), '') FROM jetbox.waiting WHERE turn_at IS NOT NULL`); got != "quiet" {
				t.Errorf("the keys with a turn are %q, want only the one that can start", got)
			}
		})
	}
}

func TestRules_ApplyToTheMessagesThatAreAlreadyWaiting(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ change, want string }{
		"a more specific pattern": {`INSERT INTO jetbox.subject (pattern, at_once) VALUES ('jobs.a', 3)`, "jobs.a/"},
		"a rule for each key":     {`UPDATE jetbox.subject SET fair = true`, "*.*/key"},
		"a less specific pattern": {`UPDATE jetbox.subject SET pattern = '*.>', ordered = true`, "*.>/key"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := testenv.Database(t)
			must(t, db, `INSERT INTO jetbox.subject (pattern, at_once) VALUES ('*.*', 1)`)
			backlog(t, db, 4500, "*.*", "", "key")
			must(t, db, tt.change)
			for more := true; more; {
				more = ask[bool](t, db, giveTurnsSQL) && count(t, db, `SELECT FROM jetbox.rule_change`) > 0
			}
			if got := ask[string](t, db, `SELECT string_agg(DISTINCT pattern || '/' || line, ' ') FROM jetbox.waiting`); got != tt.want {
				t.Errorf("the messages are in the lines %q, want %q", got, tt.want)
			}
		})
	}
}

func TestRule_WithFewerWildcardsAppliesAmongPatternsOfEqualLength(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.subject (pattern, at_once) SELECT unnest('{jobs.*.>,jobs.a.>,jobs.a.b}'::text[]), 1`)
	if got := ask[string](t, db, `SELECT string_agg(pattern, ' ' ORDER BY precedence) FROM jetbox.rule`); got != "jobs.a.b jobs.a.> jobs.*.>" {
		t.Errorf("the rules apply in the order %s", got)
	}
}

func TestGiveTurns_WaitsNeitherForAnUncommittedRuleNorForAnOpenAnswer(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.a', true), ('jobs.b', true)`)
	backlog(t, db, 1, "jobs.a", "retrying", "retrying")
	must(t, db, `UPDATE jetbox.waiting SET due_at = now() + interval '1 hour'`)
	tx, err := db.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = tx.Rollback(t.Context()) }() // the transaction is never meant to commit
	if _, err := tx.Exec(t.Context(), `SELECT jetbox.answer(message_id) FROM jetbox.waiting; UPDATE jetbox.subject SET at_once = 1 WHERE pattern = 'jobs.b'`); err != nil {
		t.Fatal(err)
	}
	must(t, db, `UPDATE jetbox.waiting SET due_at = now() WHERE ctid = (SELECT ctid FROM jetbox.waiting FOR UPDATE NOWAIT)`)
	backlog(t, db, 1, "jobs.a", "other", "other")
	backlog(t, db, 1, "jobs.b", "edited", "edited")
	must(t, db, `UPDATE jetbox.waiting SET subject = 'jobs.b' WHERE key = 'edited'`)
	must(t, db, giveTurnsSQL)
	if got := ask[string](t, db, `SELECT string_agg(key, ' ' ORDER BY key) FROM jetbox.waiting WHERE turn_at IS NOT NULL`); got != "other retrying" {
		t.Errorf("the keys %q have a turn, want all but the one whose rule is being changed", got)
	}
}

func TestRule_WarnsIfItWillBeOverwritten(t *testing.T) {
	t.Parallel()
	cfg, warning := testenv.Database(t).Config().ConnConfig, ""
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { warning, _, _ = strings.Cut(n.Message, ",") }
	conn, err := pgx.ConnectConfig(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(t.Context()) }() // the database is dropped anyway
	for _, tt := range []struct{ sql, want string }{
		{`INSERT INTO jetbox.subject (pattern, at_once, from_file) VALUES ('a.long', 1, true), ('b.>', 1, false)`, ""},
		{`UPDATE jetbox.subject SET at_once = 2`, "the rule for a.long comes from the configuration"},
	} {
		if _, err := conn.Exec(t.Context(), tt.sql); err != nil || warning != tt.want {
			t.Errorf("%s: warning %q, error %v, want the warning %q", tt.sql, warning, err, tt.want)
		}
	}
}

func TestRuleChange_DoesNotLetALockedMessageBeOvertaken(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	backlog(t, db, 3, "", "", "key")
	first := ask[string](t, db, `SELECT message_id::text FROM jetbox.waiting ORDER BY id LIMIT 1`)
	must(t, db, `INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.a', true)`)
	err := pgx.BeginFunc(t.Context(), db, func(tx pgx.Tx) error {
		_, err := tx.Exec(t.Context(), `SELECT FROM jetbox.waiting WHERE message_id = $1 FOR UPDATE`, first)
		must(t, db, giveTurnsSQL)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	must(t, db, giveTurnsSQL)
	if got := ask[string](t, db, `SELECT string_agg(message_id::text, ' ') FROM jetbox.waiting WHERE turn_at IS NOT NULL`); got != first {
		t.Errorf("the messages with a turn are %s, want only %s", got, first)
	}
}

func TestRuleChange_LetsADeadLetterBlockItsKeyAgainAfterARollback(t *testing.T) {
	t.Parallel()
	const addRule = `INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.>', true)`
	for change, rollback := range map[string]string{
		`INSERT INTO jetbox.subject (pattern, at_once, override) VALUES ('jobs.a', 5, true)`: `DELETE FROM jetbox.subject WHERE pattern = 'jobs.a'`,
		`UPDATE jetbox.subject SET ordered = false, at_once = 5`:                             `UPDATE jetbox.subject SET ordered = true`,
		`DELETE FROM jetbox.subject`:                                                         addRule,
	} {
		db := testenv.Database(t)
		must(t, db, addRule)
		arrive(t, db, "jobs.>", "key", "due_at", "'infinity'")
		for _, step := range []string{change, giveTurnsSQL, rollback, giveTurnsSQL} {
			must(t, db, step)
		}
		arrive(t, db, "jobs.>", "key", "due_at", "now()")
		must(t, db, giveTurnsSQL)
		if n := count(t, db, hasTurnSQL); n != 0 {
			t.Errorf("after the rollback of %s, %d messages overtook the dead letter", change, n)
		}
	}
}

func TestRedrive_GivesNoTurnToADeadLetterWhoseRuleHasBeenRemoved(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `SELECT jetbox.maintain_inbox('14 days', '14 days'); INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.a', true)`)
	id := arrive(t, db, "jobs.a", "key", "due_at", "now()")
	must(t, db, `INSERT INTO jetbox.dead_letter (message_id, consumer, subject, payload, reason) VALUES ($1, 'w', 'jobs.a', '1', 'no')`, id)
	for _, step := range []string{`DELETE FROM jetbox.subject`, giveTurnsSQL, `DELETE FROM jetbox.dead_letter`} {
		must(t, db, step)
	}
	if n := count(t, db, `SELECT FROM jetbox.waiting`); n != 0 {
		t.Error("the message is waiting for a turn, although its redriven copy is published directly")
	}
}

func TestPause_KeepsTheUniqueKeyOfAPublishedMessage(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	id := arrive(t, db, "", "", "due_at", "now()", "turn_at", "now()", "unique_key", "'u'")
	must(t, db, `INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ('JOBS', '', true);
		SELECT jetbox.set_subject_pause('jobs.a', '', '', '^jobs[.]a$', '1 hour', 'ada')`)
	if ask[bool](t, db, takeTurnSQL, id) {
		t.Error("the paused message was allowed to start")
	}
	arrive(t, db, "", "", "unique_key", "'u'")
	must(t, db, giveTurnsSQL)
	must(t, db, `SELECT jetbox.set_subject_pause('jobs.a', '', '', '', '0', 'ada')`)
	must(t, db, giveTurnsSQL)
	if got := ask[string](t, db, `SELECT string_agg(message_id::text, ' ') FROM jetbox.waiting WHERE turn_at IS NOT NULL`); got != id {
		t.Errorf("the messages with a turn are %s, want only %s", got, id)
	}
}

func TestIdleRelay_IsWokenByEveryChangeThatMayReleaseAMessage(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	backlog(t, db, 1, "jobs.a", "", "key")
	relay, err := db.Acquire(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer relay.Release()
	must(t, relay, `LISTEN jetbox_outbox; SELECT pg_advisory_lock(116983976849272)`)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for _, change := range []string{
		`SELECT jetbox.send_again(message_id) FROM jetbox.waiting`,
		`INSERT INTO jetbox.operator_action (actor, action) VALUES ('test', 'discard')`,
		`INSERT INTO jetbox.subject (pattern, at_once) VALUES ('jobs.a', 1)`,
	} {
		must(t, db, change)
		if _, err := relay.Conn().WaitForNotification(ctx); err != nil {
			t.Fatalf("no notification after %s: %v", change, err)
		}
	}
}

func TestShareSubjects_AgreesWithNATS(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	patterns := strings.Fields("> * a b a.> b.> a.* *.b *.> a.b a.c a.b.> a.*.c a.b.* a.b.c")
	for _, a := range patterns {
		for _, b := range patterns {
			if got := testenv.Value[bool](t, db, `SELECT jetbox.share_subjects(ARRAY[$1], ARRAY[$2])`, a, b); got != server.SubjectsCollide(a, b) {
				t.Errorf("share_subjects(%s, %s) = %t", a, b, got)
			}
		}
	}
}

func TestRules_ApplyToMessagesThatTheRelayIsAddingDuringTheChange(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.subject (pattern, at_once) VALUES ('jobs.a', 10)`)
	err := pgx.BeginFunc(t.Context(), db, func(relay pgx.Tx) error {
		must(t, relay, `SELECT jetbox.rules_for_new_rows();
			INSERT INTO jetbox.waiting (id, message_id, pattern, line, subject, key, payload, due_at) VALUES (1, jetbox.uuidv7(), 'jobs.a', '', 'jobs.a', 'k', '1', now())`)
		must(t, db, `UPDATE jetbox.subject SET at_once_per_key = 1`)
		if _, err := db.Exec(t.Context(), giveTurnsSQL); err == nil {
			t.Error("the change was applied without waiting for the new message")
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	must(t, db, giveTurnsSQL)
	if line := ask[string](t, db, `SELECT line FROM jetbox.waiting`); line != "k" {
		t.Errorf("the message is in line %q, want the line of its key", line)
	}
}

func TestTakeTurns_AcceptsTheResultOfAMessageThatWasDeferredDuringItsCall(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	backlog(t, db, 1, "", "", "key")
	must(t, db, giveTurnsSQL+`; SELECT jetbox.await_stream(array_agg(message_id)) FROM jetbox.waiting`)
	for _, finished := range []bool{false, true} {
		may := testenv.Value[bool](t, db, `SELECT may FROM jetbox.waiting, jetbox.take_turns(ARRAY[message_id], '{""}', false, CASE WHEN $1 THEN ARRAY[message_id] END)`, finished)
		if may != finished {
			t.Errorf("may = %t for a message with finished = %t", may, finished)
		}
	}
}

func TestDeclaration_ReleasesAMessageThatIsBeingParkedForLackOfItsHandler(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	backlog(t, db, 1, "", "", "key")
	must(t, db, `SELECT jetbox.note_unhandled('JOBS', '', '{jobs.a}', '10 minutes')`)
	released := make(chan error, 1)
	err := pgx.BeginFunc(t.Context(), db, func(relay pgx.Tx) error {
		must(t, relay, `SELECT jetbox.park(array_agg(message_id), NULL) FROM jetbox.waiting`)
		go func() {
			_, err := db.Exec(t.Context(), `SELECT jetbox.release_unhandled(jsonb_populate_record(NULL::jetbox.worker_handlers, '{"stream": "JOBS", "subjects": "^jobs"}'))`)
			released <- err
		}()
		testenv.Eventually(t, "the release to wait or end", func() bool {
			return len(released) > 0 || count(t, db, `SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'`) > 0
		})
		return nil
	})
	if err = errors.Join(err, <-released); err != nil || !ask[bool](t, db, `SELECT due_at <= now() FROM jetbox.waiting`) {
		t.Errorf("the message is still parked (error: %v)", err)
	}
}

func TestSetSubjectPause_DoesNotWaitForATransactionThatHasRunAnalyze(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	err := pgx.BeginFunc(t.Context(), db, func(app pgx.Tx) error {
		must(t, app, `ANALYZE jetbox.subject_pause, jetbox.waiting, jetbox.waiting_line`)
		must(t, db, `SET LOCAL lock_timeout = '5s';
			SELECT jetbox.set_subject_pause('jobs.a', '', '', '^jobs.a$', length, 'test') FROM unnest('{1h, 0}'::interval[]) length`)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
