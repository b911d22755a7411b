package migrations_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

const expiredJobsSQL = `SELECT FROM jetbox.inbox WHERE ended_as = 'expired'`

// withQueue returns a database in which jobs.a is on a work queue, and has a rule with the given column and value.
func withQueue(t *testing.T, column, value string) *pgxpool.Pool {
	t.Helper()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ('JOBS', '^jobs[.]', true);
		INSERT INTO jetbox.subject (pattern, `+column+`) VALUES ('jobs.a', `+value+`); `+giveTurnsSQL)
	return db
}

// expiring adds a waiting job that expires after the given interval.
func expiring(t *testing.T, db *pgxpool.Pool, line, in string) (id string) {
	t.Helper()
	return arrive(t, db, "jobs.a", line, "due_at", "now()", "headers", fmt.Sprintf(`json_build_object('Job-Expires-At', now() + interval '%s')`, in))
}

func TestExpiry_UsesNoTurnTokenOrSlot(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ column, value, line string }{
		{"per_second_per_key", "1", "k"}, {"per_second", "0.01", ""}, {"at_once", "1", ""}, {"ordered", "true", "k"},
	} {
		t.Run(tt.column, func(t *testing.T) {
			t.Parallel()
			db := withQueue(t, tt.column, tt.value)
			const late = 2100 // more jobs than a single call can end
			must(t, db, `INSERT INTO jetbox.waiting (id, message_id, pattern, line, key, subject, payload, due_at, headers)
				SELECT nextval('jetbox.outbox_id_seq'), jetbox.uuidv7(), 'jobs.a', $1::text, nullif($1, ''), 'jobs.a', '1', now(), json_build_object('Job-Expires-At', now())
				FROM generate_series(1, $2::int)`, tt.line, late)
			fresh := expiring(t, db, tt.line, "1 hour")
			must(t, db, giveTurnsSQL)
			must(t, db, giveTurnsSQL)
			if turns := ask[string](t, db, `SELECT coalesce(string_agg(message_id::text, ' '), '') FROM jetbox.outbox`); turns != fresh {
				t.Errorf("the turns went to %.80q, want only %s", turns, fresh)
			}
			if n := count(t, db, expiredJobsSQL); n != late {
				t.Errorf("%d jobs have expired, want %d", n, late)
			}
			if n := ask[int](t, db, `SELECT sum(expired) FROM jetbox.stats WHERE seconds = 60 AND handler = '' AND done = 0`); n != late {
				t.Errorf("the history has %d expired jobs, want %d", n, late)
			}
		})
	}
}

func TestExpiry_IsRecordedForTheQueueThatHasTheHandler(t *testing.T) {
	t.Parallel()
	db := withQueue(t, "at_once", "1")
	must(t, db, `INSERT INTO jetbox.consumer (stream, name) VALUES ('JOBS', 'worker'), ('JOBS', 'worker-mail');
		INSERT INTO jetbox.worker_handlers (worker, stream, consumer, subjects, handled)
		VALUES (gen_random_uuid(), 'JOBS', 'worker-mail', '', '{jobs.a}'), (gen_random_uuid(), 'JOBS', 'worker', '', '{jobs.b}')`)
	expiring(t, db, "", "-1 second")
	must(t, db, giveTurnsSQL)
	if got := ask[string](t, db, `SELECT consumer FROM jetbox.inbox WHERE ended_as = 'expired'`); got != "worker-mail" {
		t.Errorf("the expiry was recorded for consumer %s, want worker-mail", got)
	}
}

func TestExpiry_LeavesAJobToTheWorkerIfItMayEndInAnotherWay(t *testing.T) {
	t.Parallel()
	db := withQueue(t, "at_once", "10")
	answered, running, cancelled := expiring(t, db, "", "0"), expiring(t, db, "", "0"), expiring(t, db, "", "0")
	expired := expiring(t, db, "", "0")
	arrive(t, db, "jobs.a", "", "due_at", "now()", "headers", `'{"Job-Expires-At": "2020-01-01T00:00:00+23:00"}'`) // Postgres cannot read this time zone
	must(t, db, `SELECT jetbox.answer($1, '1')`, answered)
	must(t, db, `INSERT INTO jetbox.running (message_id, consumer, subject, worker, attempt, expires_at) VALUES ($1, 'w', 'jobs.a', 'w', 1, now() + '1 hour')`, running)
	open(t, db, pgx.ReadCommitted, `SELECT jetbox.cancel('`+cancelled+`')`)
	must(t, db, giveTurnsSQL)
	if got := ask[string](t, db, `SELECT string_agg(message_id::text, ' ') FROM jetbox.inbox`); got != expired {
		t.Errorf("the jobs %s have ended, want only %s", got, expired)
	}
	if n := count(t, db, hasTurnSQL); n != 4 {
		t.Errorf("%d jobs have a turn, want the other 4", n)
	}
}

func TestExpiry_DoesNotEndASuccessorThatAWorkerIsRunning(t *testing.T) {
	t.Parallel()
	db := withQueue(t, "ordered", "true")
	head := arrive(t, db, "jobs.a", "k", "due_at", "now()", "turn_at", "now()")
	expiring(t, db, "k", "0")
	worker := open(t, db, pgx.ReadCommitted, `SELECT FROM jetbox.take_along('{`+head+`}', '{true}', 'JOBS', '', 10, 10)`)
	must(t, db, giveTurnsSQL)
	if n := count(t, db, expiredJobsSQL); n != 0 {
		t.Fatal("the prefetched job has expired")
	}
	if err := worker.Rollback(t.Context()); err != nil {
		t.Fatal(err)
	}
	must(t, db, `INSERT INTO jetbox.waiting_line VALUES ('jobs.a', 'k', now()); `+giveTurnsSQL)
	if n := count(t, db, expiredJobsSQL); n != 1 {
		t.Error("the job has not expired after the worker released it")
	}
}

func TestExpiry_WarnsOfAJobThatIsScheduledOrMovedBeyondIt(t *testing.T) {
	t.Parallel()
	cfg, warned := testenv.Database(t).Config().ConnConfig, false
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		warned = n.Severity == "WARNING" && strings.Contains(n.Message, "before it is due")
	}
	conn := connect(t, cfg)
	const schedule = `SELECT jetbox.schedule('jobs.a', '1', now() + $1::text::interval, headers => json_build_object('Job-Expires-At', now() + interval '1 hour'))`
	const move = `SELECT jetbox.reschedule(message_id, now() + $1::text::interval) FROM jetbox.scheduled`
	for _, sql := range []string{schedule, move} {
		for in, want := range map[string]bool{"30 minutes": false, "2 hours": true} {
			warned = false
			if must(t, conn, sql, in); warned != want {
				t.Errorf("%s with %s: warned = %t, want %t", sql, in, warned, want)
			}
		}
	}
}
