package outbox_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/tables/inspect"
	"github.com/jetboxhq/jetbox/outbox"
	"github.com/jetboxhq/jetbox/outbox/internal/relaytest"
)

// waitAtRest returns once the relay is at rest.
func (l *lab) waitAtRest() {
	l.t.Helper()
	testenv.Eventually(l.t, "the relay to be at rest", func() bool {
		return ask[bool](l, `SELECT rests_until > now() AND expires_at < now() FROM jetbox.relay_lease`)
	})
}

func TestStatus_NamesAnIdleLeaderOnlyWhileItIsConnected(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t)
	conn := relaytest.Connect(t, l.db)
	l.exec(`UPDATE jetbox.relay_lease SET owner = 'killed', expires_at = now(), rests_until = now() + interval '30 seconds'`)
	if s, err := inspect.ReadOutboxStatus(t.Context(), conn); err != nil || s.Leader != "" {
		t.Errorf("the leader is %q, %v, want none", s.Leader, err)
	}
	l.relay()
	l.insert(0, 1)
	l.waitCaughtUp()
	l.waitAtRest()
	if s, err := inspect.ReadOutboxStatus(t.Context(), conn); err != nil || s.Leader == "" {
		t.Errorf("the leader is %q, %v, want the idle relay", s.Leader, err)
	}
}

// queries counts what goes to Postgres.
type queries struct{ n atomic.Int64 }

func (q *queries) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	q.n.Add(1)
	return ctx
}

func (q *queries) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

// One relay leads, one stands by, and a worker has done all. In half a minute, the leader renews its
// lease, polls, pings and looks for losses; the other one asks for the lease. In a pause, each asks for the lease and
// measures the lag.
func TestRelay_HardlyAsksPostgresWhenThereIsNothingToDo(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for name, paused := range map[string]bool{"at rest": false, "paused": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newLab(t)
			var q queries
			db := l.db.Config()
			db.ConnConfig.Tracer = &q
			l.relayOf(db.ConnConfig)
			l.relayOf(db.ConnConfig)
			l.insert(0, 1)
			l.waitCaughtUp()
			if paused {
				l.pause(time.Hour)
				testenv.Eventually(t, "both relays to measure the lag", func() bool {
					return ask[int](l, `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'jetbox relay lease' AND query = 'commit'`) == 2
				})
			} else {
				l.processFour()
				testenv.Eventually(t, "the relay to compare all with the inbox", func() bool {
					return ask[bool](l, `SELECT confirmed = (SELECT max(seq) FROM jetbox.relay_batch) FROM jetbox.consumer`)
				})
				l.waitAtRest()
				testenv.Eventually(t, "the other relay to wait for the doorbell", func() bool {
					return ask[bool](l, `SELECT EXISTS (SELECT FROM pg_locks JOIN pg_database d ON d.oid = database WHERE datname = current_database() AND locktype = 'advisory' AND NOT granted)`)
				})
				time.Sleep(6 * time.Second) // the periodic tasks slow down only after one more run has found nothing to compare
			}
			before := q.n.Load()
			time.Sleep(20 * time.Second)
			if asked := q.n.Load() - before; asked > 10 {
				t.Errorf("%d queries in 20 s, want 10 at most", asked)
			}
		})
	}
}

// The next poll is a minute away: only the doorbell can tell the relay.
func TestRelay_AtRestIsWokenByAllThatConcernsIt(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t)
	l.relay(func(c *outbox.RelayConfig) { c.FallbackPoll = time.Minute })
	for _, tt := range []struct{ what, sql string }{
		{"a message", `SELECT jetbox.enqueue($1, '1')`},
		{"a message for soon", `SELECT jetbox.schedule($1, '1', now() + interval '1 second')`},
		{"a schedule", `SELECT jetbox.every('soon', '@every 1s', $1, '1')`},
	} {
		l.waitAtRest()
		before := len(l.stored())
		start := time.Now()
		l.exec(tt.sql, l.prefix+".x")
		testenv.Eventually(t, tt.what, func() bool { return len(l.stored()) > before })
		if took := time.Since(start); took > 8*time.Second {
			t.Errorf("%s was published after %v", tt.what, took)
		}
	}
}
