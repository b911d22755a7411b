package integration_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// passSQL simulates the passing of time for all waiting messages.
const passSQL = `
WITH w AS (UPDATE jetbox.waiting SET due_at = due_at - $1::interval, arrived_at = arrived_at - $1 WHERE due_at < 'infinity'),
	l AS (UPDATE jetbox.waiting_line SET look_at = look_at - $1)
UPDATE jetbox.failed_attempt SET failed_at = failed_at - $1, retry_at = retry_at - $1`

// While the endpoint is unavailable, the messages wait in Postgres between their attempts.
func TestDays_AnEndpointThatIsAwayFor60HoursLosesNoOrder(t *testing.T) {
	t.Parallel()
	const orders, away = 20, 60 * time.Hour
	var back atomic.Bool
	var asked, early atomic.Int64
	endpoint := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); string(body) == `"later"` && !back.Load() {
			early.Add(1)
		}
		if asked.Add(1); !back.Load() {
			panic(http.ErrAbortHandler) // drop the connection without a response
		}
	}))
	t.Cleanup(endpoint.Close)
	l := newLab(t)
	link := l.proxyPostgres()
	pass := func(d time.Duration) {
		err := pgx.BeginFunc(t.Context(), l.db, func(tx pgx.Tx) error {
			_, err := tx.Exec(t.Context(), `SELECT jetbox.lock_turns()`) // lock in the same order as jetbox.give_turns
			if err == nil {
				_, err = tx.Exec(t.Context(), passSQL, d)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		l.exec(`SELECT jetbox.announce()`)
	}
	l.write(fmt.Sprintf(`
streams: [{name: %[1]s, subjects: ["%[2]s.>"]}]
subjects: [{subject: %[2]s.ordered, ordered: true}]
worker:
  retry_delay: 10s
  handlers:
    - {subject: "%[2]s.*", http: "%[3]s", give_up_after: 3d}
`, l.stream, l.prefix, endpoint.URL))
	l.start("relay", "relay", testenv.NATSURL(t))
	l.start("worker", "worker", testenv.NATSURL(t))
	l.exec(`INSERT INTO jetbox.outbox (subject, key, payload) SELECT $1 || CASE WHEN i % 2 = 0 THEN '.ordered' ELSE '.free' END, i::text, '{}'
		FROM generate_series(1, $2::int) i`, l.prefix, orders)
	l.exec(`INSERT INTO jetbox.outbox (subject, key, payload) VALUES ($1 || '.ordered', '2', '"later"'), ($1 || '.ordered', '4', '"later"')`, l.prefix)

	const atRest = `SELECT count(*) FROM jetbox.waiting WHERE turn_at IS NULL AND due_at > now() + interval '1 second'`
	var passed time.Duration
	for passed < away {
		l.eventually(orders, atRest)
		var next time.Duration
		if err := l.db.QueryRow(t.Context(), `SELECT max(due_at) - now() FROM jetbox.waiting`).Scan(&next); err != nil {
			t.Fatal(err)
		}
		passed += next
		pass(next)
	}
	l.eventually(orders, atRest)
	if n := asked.Load(); n > 60*orders {
		t.Errorf("the endpoint was asked %d times for %d orders in %v", n, orders, passed)
	}
	published := l.info().LastSeq
	testenv.Eventually(t, "Postgres to be idle", func() bool { // the relay stays active for a few seconds after its last message
		before := link.Transactions()
		time.Sleep(5 * time.Second)
		n := link.Transactions() - before
		t.Logf("%d attempts for %d orders in %v; %d transactions in 5 s while all orders were waiting", asked.Load(), orders, passed, n)
		return before > 0 && n <= 10
	})
	if n := l.info().LastSeq - published; n > 0 {
		t.Errorf("%d messages were published while all orders wait", n)
	}

	back.Store(true)
	pass(3 * time.Hour)
	l.eventually(orders+2, `SELECT count(*) FROM jetbox.inbox WHERE subject <> ''`)
	if n := early.Load(); n > 0 {
		t.Errorf("later messages of ordered keys ran %d times before the first ones were done", n)
	}
	if n := l.count(`SELECT count(*) FROM jetbox.dead_letter`); n > 0 {
		t.Errorf("%d orders are dead letters", n)
	}
}

// Several services consume the same message, and one of them has postponed it in Postgres. The message is then neither
// in the stream nor in that service's inbox, so the relay could mistake it for a lost message.
func TestDays_TheRelayTakesNoMessageForLostThatWaitsForOneOfSeveralServices(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.write(fmt.Sprintf(`
relay: {confirm_grace: 100ms}
streams: [{name: %[1]s, subjects: ["%[2]s.>"], retention: interest}]
worker: {consumer: w, retry_delay: 20m, handlers: [{subject: %[2]s.x, exec: [sh, -c, exit 75], give_up_after: 3d}]}
`, l.stream, l.prefix))
	l.start("relay", "relay", testenv.NATSURL(t))
	l.start("worker", "worker", testenv.NATSURL(t))
	testenv.Eventually(t, "the consumer", func() bool { _, err := l.js.Consumer(t.Context(), l.stream, "w"); return err == nil })
	l.insert(0, 3)
	l.eventually(3, `SELECT count(*) FROM jetbox.postponed WHERE consumer = 'w'`)
	l.eventually(1, `SELECT count(*) FROM jetbox.consumer WHERE confirmed = (SELECT max(seq) FROM jetbox.relay_batch)`)
	if n := l.count(`SELECT count(*) FROM jetbox.outbox`); n != 3 {
		t.Errorf("%d rows in the outbox, want 3: the relay has published some again", n)
	}
}
