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
	const blockedSQL = `SELECT EXISTS (SELECT FROM pg_stat_activity
		WHERE datname = current_database() AND application_name = 'jetbox relay upkeep' AND wait_event_type = 'Lock')`
	testenv.Eventually(t, "a task to wait for the lock", func() bool { return ask[bool](l, blockedSQL) })
	l.exec(`SELECT jetbox.schedule($1, '1', now()), jetbox.every('often', '@every 1s', $1, '2', overlap => 'queue')`, l.prefix+".x")
	testenv.Eventually(t, "the scheduled and the periodic job", func() bool {
		return ask[int](l, `SELECT count(DISTINCT payload::text) FROM jetbox.outbox`) == 2
	})
	if !ask[bool](l, blockedSQL) {
		t.Error("the jobs were enqueued only after the task had stopped waiting")
	}
}
