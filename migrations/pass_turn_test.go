package migrations_test

import (
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// orderedPair returns two jobs of an ordered key, of which the first has its turn.
func orderedPair(t *testing.T) (db *pgxpool.Pool, first, second string) {
	t.Helper()
	db = testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.a', true)`)
	must(t, db, `INSERT INTO jetbox.relay_stream (name, takes) VALUES ('JOBS', '')`)
	must(t, db, `SELECT jetbox.give_turns('infinity')`) // applies the new rule
	first, second = arrive(t, db, "jobs.a", "key", "due_at", "now()"), arrive(t, db, "jobs.a", "key", "due_at", "now()")
	must(t, db, `SELECT jetbox.give_turns('infinity')`)
	return db, first, second
}

func TestPassTurn_ChecksTheNextJob(t *testing.T) {
	t.Parallel()
	for sql, want := range map[string]string{
		`SELECT $1::uuid`: "new",
		`INSERT INTO jetbox.correction (message_id, body, content_type) VALUES ($1, '{}', '')`:                    "needs a check",
		`INSERT INTO jetbox.failed_attempt (message_id, consumer, attempt, error) VALUES ($1, 'worker', 1, 'no')`: "left to the relay",
		`UPDATE jetbox.waiting SET alone = true WHERE message_id = $1`:                                            "left to the relay",
	} {
		db, first, second := orderedPair(t)
		must(t, db, sql, second)
		got := ask[string](t, db, `SELECT coalesce(min(CASE WHEN is_new THEN 'new' ELSE 'needs a check' END), 'left to the relay')
			FROM jetbox.pass_turn('worker', $1, $1, 'JOBS', '', '1 minute', true)`, first)
		must(t, db, `SELECT jetbox.give_turns('infinity')`)
		if holders := ask[string](t, db, `SELECT string_agg(message_id::text, ' ') FROM jetbox.waiting WHERE turn_at IS NOT NULL`); got != want || holders != second {
			t.Errorf("after %s, the next job is %q, and the turn is with %s; want %q and %s", sql, got, holders, want, second)
		}
	}
}

func TestPassTurn_MakesCancellationsWaitForItsCheck(t *testing.T) {
	t.Parallel()
	db, first, _ := orderedPair(t)
	must(t, db, `SELECT jetbox.pass_turn('worker', $1, $1, 'JOBS', '', '1 minute', true)`, first)
	if !ask[bool](t, db, `SELECT pg_sequence_last_value('jetbox.last_check_ahead') IS NOT NULL`) {
		t.Error("the check has left no mark")
	}
}

func TestPlainTurns_OmitsTheJobsWhoseStartHasToBeRecorded(t *testing.T) {
	t.Parallel()
	db, first, second := orderedPair(t)
	for change, want := range map[string]int64{`unstarted = false, unique_key = NULL`: 1, `unstarted = true, unique_key = NULL`: 0, `unstarted = false, unique_key = 'u'`: 0} {
		must(t, db, `UPDATE jetbox.waiting SET `+change+` WHERE message_id = $1`, first)
		if got := count(t, db, `SELECT FROM jetbox.plain_turns(ARRAY[$1, $2]::uuid[])`, first, second); got != want {
			t.Errorf("with %s, %d jobs may be checked ahead, want %d", change, got, want)
		}
	}
}
