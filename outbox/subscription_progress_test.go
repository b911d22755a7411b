package outbox_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox"
)

// publishNumbers publishes the events 1 to n, and returns their payloads in the format of the function imported.
func (s *services) publishNumbers(n int) string {
	var all []string
	for i := 1; i <= n; i++ {
		all = append(all, strconv.Itoa(i))
		s.publish("orders.changed", all[i-1], nil)
	}
	return strings.Join(all, " ")
}

func (s *services) awaitProblem(state string, words ...string) {
	s.t.Helper()
	testenv.Eventually(s.t, "a problem that mentions "+strings.Join(words, ", "), func() bool {
		status := s.status()
		return status.State() == state && !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(status.Problem, w) })
	})
	if err := s.relay.Ready(s.t.Context()); !errors.Is(err, outbox.ErrSubscription) {
		s.t.Errorf("Ready = %v, want ErrSubscription", err)
	}
}

// The publisher's server is separate, so that its limits do not apply to the subscriber's own work queue.
func newServicesApart(t *testing.T, tune func(*server.Options)) (s *services, publisher string) {
	t.Helper()
	s, publisher = newServices(t), testenv.OwnNATS(t, tune).URL()
	var err error
	s.js, err = jetstream.New(testenv.Dial(t, publisher))
	s.must(err)
	s.subscription.Dial = func() (*nats.Conn, error) { return nats.Connect(publisher) }
	return s, publisher
}

func TestSubscription_AdaptsToEachLimitOrNamesIt(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for name, c := range map[string]struct {
		server  func(*server.Options)
		stream  func(*jetstream.StreamConfig)
		account *server.JetStreamAccountLimits
		problem string
	}{
		"max_request_batch":  {server: func(o *server.Options) { o.JetStreamLimits.MaxRequestBatch = 2 }},
		"max_ack_pending":    {server: func(o *server.Options) { o.JetStreamLimits.MaxAckPending = 1 }},
		"max_payload":        {server: func(o *server.Options) { o.MaxPayload = 2048 }},
		"max_subscriptions":  {server: func(o *server.Options) { o.MaxSubs = 1 }, problem: "maximum subscriptions"},
		"stream: pending":    {stream: func(c *jetstream.StreamConfig) { c.ConsumerLimits.MaxAckPending = 1 }},
		"stream: inactivity": {stream: func(c *jetstream.StreamConfig) { c.ConsumerLimits.InactiveThreshold = time.Second }},
		"stream: consumers":  {stream: func(c *jetstream.StreamConfig) { c.MaxConsumers = 1 }, problem: "maximum consumers"},
		"account: pending":   {account: &server.JetStreamAccountLimits{MaxMemory: -1, MaxStore: -1, MaxAckPending: 1}},
		"account: no memory": {account: &server.JetStreamAccountLimits{MaxMemory: 0, MaxStore: -1}},
		"account: consumers": {account: &server.JetStreamAccountLimits{MaxMemory: -1, MaxStore: -1, MaxConsumers: 1}, problem: "maximum consumers"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, _ := newServicesApart(t, func(o *server.Options) {
				if c.server != nil {
					c.server(o)
				}
				if c.account != nil {
					limitAccount(t, o, *c.account)
				}
			})
			cfg := ordersStream
			if c.stream != nil {
				c.stream(&cfg)
			}
			stream, err := s.js.CreateStream(t.Context(), cfg)
			s.must(err)
			_, err = stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "another"})
			s.must(err)
			want := s.publishNumbers(7)
			s.startBilling()
			if c.problem == "" {
				s.awaitImported(want)
			} else {
				s.awaitProblem("stopped", c.problem)
			}
		})
	}
}

// limitAccount puts all clients into an account with limits, which only a configuration file can set.
func limitAccount(t *testing.T, o *server.Options, l server.JetStreamAccountLimits) {
	t.Helper()
	var parsed server.Options
	err := parsed.ProcessConfigString(fmt.Sprintf(`accounts: {A: {users: [{user: a, password: a}],
		jetstream: {max_memory: %d, max_file: %d, max_ack_pending: %d, max_consumers: %d}}}`, l.MaxMemory, l.MaxStore, cmp.Or(l.MaxAckPending, -1), cmp.Or(l.MaxConsumers, -1)))
	if err != nil {
		t.Fatal(err)
	}
	o.Accounts, o.Users, o.NoAuthUser = parsed.Accounts, parsed.Users, "a"
}

func TestSubscription_ImportsOrNamesEachMissingPermission(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for denied, needed := range map[string]bool{
		"$JS.API.STREAM.INFO.ORDERS": true, "$JS.API.STREAM.MSG.GET.ORDERS": true, "$JS.API.CONSUMER.CREATE.ORDERS.>": true,
		"$JS.API.CONSUMER.MSG.NEXT.ORDERS.>": true, "_INBOX.>": true, "$JS.API.CONSUMER.DELETE.ORDERS.>": false,
	} {
		t.Run(denied, func(t *testing.T) {
			t.Parallel()
			deny := &server.SubjectPermission{Deny: []string{denied}}
			s, url := newServicesApart(t, func(o *server.Options) {
				o.NoAuthUser = "orders"
				o.Users = []*server.User{{Username: "orders"}, {Username: "billing", Password: "x", Permissions: &server.Permissions{Publish: deny, Subscribe: deny}}}
			})
			s.subscription.Dial = func() (*nats.Conn, error) { return nats.Connect(url, nats.UserInfo("billing", "x")) }
			s.subscription.StartAt = time.Now()
			s.foreignStream()
			want := s.publishNumbers(2)
			s.startBilling()
			if needed {
				s.awaitProblem("stopped", "Permissions Violation", strings.TrimSuffix(denied, ">"))
			} else {
				s.awaitImported(want)
			}
		})
	}
}

func TestSubscription_NamesAMissingPermissionForItsOwnWorkQueue(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	s, _ := newServicesApart(t, func(*server.Options) {})
	s.url = testenv.OwnNATS(t, func(o *server.Options) {
		o.NoAuthUser = "billing"
		o.Users = []*server.User{{Username: "billing", Permissions: &server.Permissions{Publish: &server.SubjectPermission{Deny: []string{"jetbox.imported.JOBS.>"}}}}}
	}).URL()
	s.foreignStream()
	s.publishNumbers(1)
	s.startBilling()
	began := time.Now()
	testenv.Eventually(t, "the relay to name the permission", func() bool {
		err := s.relay.Ready(t.Context())
		return err != nil && strings.Contains(err.Error(), `Permissions Violation for Publish to "jetbox.imported.JOBS.`)
	})
	t.Log("reported after", time.Since(began))
}

// The import hangs in a trigger, which causes no error at all.
func TestSubscription_IsReportedAsStalledWhateverBlocksIt(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	s, metrics := newServices(t), prometheus.NewRegistry()
	s.foreignStream()
	testenv.Exec(t, s.billing, `CREATE TABLE blocked (n int PRIMARY KEY); INSERT INTO blocked VALUES (1);
		CREATE FUNCTION hang() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN WHILE EXISTS (SELECT FROM blocked) LOOP PERFORM pg_sleep(0.1); END LOOP; RETURN NEW; END $$;
		CREATE TRIGGER hang BEFORE INSERT ON jetbox.outbox FOR EACH ROW EXECUTE FUNCTION hang()`)
	want := s.publishNumbers(3)
	s.relay, _ = s.run(s.billing, outbox.RelayConfig{Subscriptions: []outbox.Subscription{s.subscription}, Metrics: metrics})
	s.awaitProblem("stalled", "no progress")
	stalled, lag, age := gauge(t, metrics, "outbox_subscription_stalled"), gauge(t, metrics, "outbox_subscription_lag_messages"), gauge(t, metrics, "outbox_subscription_lag_seconds")
	if stalled != 1 || lag != 3 || age < 10 || s.status().LagMessages != 3 {
		t.Errorf("stalled = %v, %v messages and %v seconds behind, want 1, 3 and at least 10; status %+v", stalled, lag, age, s.status())
	}
	testenv.Exec(t, s.billing, `DELETE FROM blocked`)
	s.awaitImported(want)
	s.awaitReading()
	if stalled := gauge(t, metrics, "outbox_subscription_stalled"); stalled != 0 {
		t.Errorf("stalled = %v after the import, want 0", stalled)
	}
}

func TestSubscription_ImportsAnEmptyEventThatLooksLikeAControlMessage(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	s := newServices(t)
	s.foreignStream()
	for _, status := range []string{"paid", "100", "404", "408", "409", "503"} {
		s.publish("orders.changed", "", nats.Header{"Status": {status}})
	}
	s.publish("orders.changed", "1", nil)
	s.startBilling()
	s.awaitImported("1")
	if n := testenv.Value[int](t, s.billing, `SELECT count(*) FROM jetbox.outbox WHERE headers ->> 'Original-Status' IS NOT NULL`); n != 6 {
		t.Errorf("%d empty events were imported, want 6", n)
	}
}

func TestSubscription_ImportsABacklogOfSeveralRequests(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	s := newServices(t)
	s.foreignStream()
	for i := range 9000 {
		body := "1"
		if i%300 == 0 {
			body = strconv.Quote(strings.Repeat("x", 800_000))
		}
		_, err := s.js.PublishAsync("orders.changed", []byte(body), jetstream.WithStallWait(time.Minute))
		s.must(err)
	}
	<-s.js.PublishAsyncComplete()
	s.startBilling()
	testenv.Eventually(t, "the backlog", func() bool {
		status := s.status()
		if status.Problem != "" {
			t.Fatal(status.Problem)
		}
		return status.Sequence == 9000
	})
}

// withHoles returns services whose stream has the events 2, 4 and 6 of 1 to 7.
func withHoles(t *testing.T) *services {
	t.Helper()
	s := newServices(t)
	s.foreignStream()
	s.publishNumbers(7)
	for _, hole := range []uint64{1, 3, 5, 7} {
		s.must(s.stream("ORDERS").DeleteMsg(t.Context(), hole))
	}
	return s
}

func TestSubscription_TakesOnlyLaterHolesForGaps(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	s := withHoles(t)
	stop := s.startBilling()
	s.awaitImported("2 4 6")
	stop()
	s.publish("orders.changed", "8", nil)
	stop = s.startBilling()
	s.awaitImported("2 4 6 8")
	stop()
	s.publish("orders.changed", "9", nil)
	s.must(s.stream("ORDERS").DeleteMsg(t.Context(), 9))
	s.startBilling()
	s.awaitGap("2 4 6 8")
}

func TestSubscription_ReportsAGapIfAMessageBetweenOldHolesIsRemovedLater(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	s := withHoles(t)
	testenv.Exec(t, s.billing, `CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'not yet'; END $$;
		CREATE TRIGGER refuse BEFORE INSERT ON jetbox.outbox FOR EACH ROW EXECUTE FUNCTION refuse()`)
	stop := s.startBilling()
	s.awaitProblem("stopped", "not yet")
	stop()
	s.must(s.stream("ORDERS").DeleteMsg(t.Context(), 4))
	s.publish("orders.changed", "8", nil)
	testenv.Exec(t, s.billing, `DROP TRIGGER refuse ON jetbox.outbox`)
	s.startBilling()
	s.awaitGap("2 6")
	s.must(s.acceptGap())
	s.awaitImported("2 6 8")
}

func TestSubscription_ReceivesEventsThatThePublisherOrders(t *testing.T) {
	t.Parallel()
	s := newServices(t)
	s.orders = testenv.Database(t)
	s.run(s.orders, outbox.RelayConfig{Streams: []jetstream.StreamConfig{ordersStream}, Subjects: []outbox.Rule{{Pattern: "orders.>", Ordered: true}}})
	s.startBilling()
	s.awaitReading()
	testenv.Exec(t, s.orders, `INSERT INTO jetbox.outbox (subject, key, payload) SELECT 'orders.changed', 'k', to_json(n) FROM generate_series(1, 5) n`)
	s.awaitImported("1 2 3 4 5")
	last, err := s.stream("ORDERS").GetLastMsgForSubject(t.Context(), "orders.changed")
	if s.must(err); last.Header.Get(wire.TurnHeader) != "" {
		t.Error("the event still names a turn that has ended, so a worker in the publisher's database would skip it")
	}
}

const largeSQL = `SELECT jetbox.enqueue('orders.changed', to_json(repeat('x', 1000000)), key => 'k')`

func (s *services) awaitEventsMark(want bool) {
	s.t.Helper()
	testenv.Eventually(s.t, "the relay to look for subscribers", func() bool {
		return testenv.Value[bool](s.t, s.orders, `SELECT events FROM jetbox.relay_stream WHERE name = 'ORDERS'`) == want
	})
}

func TestEnqueue_AcceptsALargePayloadForALocalConsumerThatIsNotRegistered(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	s := newServices(t)
	s.startOrders()
	s.emit(1)
	testenv.Exec(t, s.orders, largeSQL) // for a worker that has not started yet
	s.startBilling()
	s.awaitEventsMark(true)
	_, err := s.js.CreateConsumer(t.Context(), "ORDERS", jetstream.ConsumerConfig{Durable: "calls-jetbox-payload"})
	s.must(err)
	s.awaitEventsMark(false)
	testenv.Exec(t, s.orders, largeSQL)
}

func TestEnqueue_RefusesALargeEventUnlessAConsumerOfThisDatabaseReceivesIt(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	s, _ := afterTwoEvents(t)
	s.awaitEventsMark(true)
	_, err := s.orders.Exec(context.Background(), largeSQL)
	if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.ConstraintName != "payload_is_at_most_900000_bytes" {
		t.Fatalf("enqueue = %v, want it to be refused", err)
	}
	testenv.Exec(t, s.orders, `SELECT jetbox.see_consumer('ORDERS', 'local')`)
	testenv.Exec(t, s.orders, largeSQL)
	s.emit(1)
	s.awaitImported("1 2 3")
	if reason := testenv.Value[string](t, s.billing, `SELECT reason FROM jetbox.dead_letter WHERE consumer = '$relay'`); !strings.Contains(reason, "publisher's database") {
		t.Errorf("the subscriber's dead letter says %q, want the cause", reason)
	}
}

func TestSubscription_LetsImportedEventsFinishAfterItWasRemoved(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	s, stop := afterTwoEvents(t)
	stop()
	testenv.Exec(t, s.billing, `SELECT jetbox.enqueue('orders.changed', '3')`) // as if it was imported just before the relay stopped
	s.run(s.billing, outbox.RelayConfig{})
	testenv.Eventually(t, "the event to reach the work queue", func() bool {
		last, err := s.stream("JOBS").GetLastMsgForSubject(t.Context(), "orders.changed")
		return err == nil && string(last.Data) == "3"
	})
	if n := testenv.Value[int](t, s.billing, `SELECT count(*) FROM jetbox.dead_letter`); n != 0 {
		t.Errorf("%d dead letters, want none", n)
	}
}
