package outbox_test

import (
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestRelay_KeepsItsLeaseWhenARefillEndsItsRest(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newBacklogLab(t)
	l.boundedRelay()
	bulk := l.queue("bulk", "a")
	backlog := l.send(100, "a")
	l.waitAtRest()
	l.wantNext(bulk, backlog[:2*queueBound])
	refilled := ask[time.Time](l.lab, `SELECT clock_timestamp()`)
	testenv.Eventually(t, "another renewal", func() bool {
		if ask[bool](l.lab, `SELECT greatest(expires_at, rests_until) < now() FROM jetbox.relay_lease`) {
			t.Fatal("the lease has expired, so a standby could take over")
		}
		return ask[bool](l.lab, `SELECT renewed_at > $1::timestamptz + interval '1 second' FROM jetbox.relay_lease`, refilled)
	})
}

const maintenanceIsBlockedSQL = `SELECT EXISTS (SELECT FROM pg_stat_activity
	WHERE datname = current_database() AND application_name = 'jetbox relay upkeep' AND wait_event_type = 'Lock')`

func TestRelay_EnqueuesDueJobsWhileAMaintenanceTaskIsBlocked(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t)
	tx := l.begin()
	defer commit(t, tx)
	if _, err := tx.Exec(t.Context(), `SET LOCAL idle_in_transaction_session_timeout = 0; LOCK TABLE jetbox.history`); err != nil {
		t.Fatal(err)
	}
	l.relay()
	testenv.Eventually(t, "a task to wait for the lock", func() bool { return ask[bool](l, maintenanceIsBlockedSQL) })
	l.exec(`SELECT jetbox.schedule($1, '1', now()), jetbox.every('often', '@every 1s', $1, '2', overlap => 'queue')`, l.prefix+".x")
	testenv.Eventually(t, "the scheduled and the periodic job", func() bool {
		return ask[int](l, `SELECT count(DISTINCT payload::text) FROM jetbox.outbox`) == 2
	})
	if !ask[bool](l, maintenanceIsBlockedSQL) {
		t.Error("the jobs were enqueued only after the task had stopped waiting")
	}
}

func TestRelay_SkipsAnObsoleteScheduleWhileAMaintenanceTaskIsBlocked(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t)
	tx := l.begin()
	if _, err := tx.Exec(t.Context(), `SET LOCAL idle_in_transaction_session_timeout = 0; LOCK TABLE jetbox.history`); err != nil {
		t.Fatal(err)
	}
	l.relay()
	testenv.Eventually(t, "a task to wait for the lock", func() bool { return ask[bool](l, maintenanceIsBlockedSQL) })
	l.exec(`WITH stopped AS (INSERT INTO jetbox.repeat (name, cron, subject, payload, from_file, next_at) VALUES ('undeclared', '@every 1s', $1, '2', true, now()))
		SELECT jetbox.schedule($1, '1', now())`, l.prefix+".x")
	testenv.Eventually(t, "the scheduled job", func() bool { return ask[bool](l, `SELECT EXISTS (TABLE jetbox.outbox)`) })
	if !ask[bool](l, `SELECT EXISTS (TABLE jetbox.repeat)`) || !ask[bool](l, maintenanceIsBlockedSQL) {
		t.Error("the job was enqueued only after the task had stopped waiting")
	}
	commit(t, tx)
	testenv.Eventually(t, "the schedule to be removed", func() bool { return !ask[bool](l, `SELECT EXISTS (TABLE jetbox.repeat)`) })
	if got := ask[string](l, `SELECT string_agg(payload::text, ' ') FROM jetbox.outbox`); got != "1" {
		t.Errorf("the outbox has the payloads %s, want only that of the scheduled job", got)
	}
}
