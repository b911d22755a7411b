package holdups_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/admin/daemon"
	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/nats/fleet"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/outbox"
)

// beat returns a heartbeat for a process that reports the given details.
func (l *lab) beat(name, kind string, details daemon.Details) daemon.Heartbeat {
	return daemon.Heartbeat{
		DB: l.db.Config().ConnConfig, Name: name, Kind: kind, Host: "h", Version: "v", Logger: slog.New(slog.DiscardHandler),
		Details: func() daemon.Details { return details },
	}
}

type service func(context.Context) error

func (s service) Run(ctx context.Context) error { return s(ctx) }

// incidents has set-ups that provoke a problem, with the texts that its diagnosis must contain.
var incidents = map[string]struct {
	provoke func(*lab)
	check   string
	says    []string
}{
	"a report holds a lock that handlers need": {func(l *lab) {
		l.openReport(`LOCK TABLE stock`)
		l.enqueue("jobs.a", 2)
	}, holdups.Locked, []string{"jobs.a is waiting for a lock on stock.", "report-of-the-month", "pg_terminate_backend("}},
	"a migration is queued behind a report": {func(l *lab) {
		l.openReport(`TABLE stock`)
		go func() { _, _ = l.db.Exec(l.t.Context(), `ALTER TABLE stock ADD m int`) }() // waits until the test ends
		testenv.Eventually(l.t, "the migration to wait", func() bool {
			return testenv.Value[bool](l.t, l.db, `SELECT EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'relation' AND query LIKE 'ALTER TABLE stock%')`)
		})
		l.enqueue("jobs.a", 1)
	}, holdups.Locked, []string{"jobs.a is waiting for a lock on stock.", "report-of-the-month"}},
	"a subject is misspelt": {func(l *lab) {
		l.relay()
		w, err := inbox.NewWorker(l.db, l.dial, inbox.WorkerConfig{}, inbox.On("jobs.invoice", func(context.Context, inbox.Message[int]) (any, error) { return nil, nil }))
		l.must(err)
		l.start(w.Run)
		l.enqueue("jobs.invioce", 2)
	}, holdups.NoConsumer, []string{"No worker has a handler for jobs.invioce.", "jetbox cancel"}},
	"the leader has no stream for a handler": {func(l *lab) {
		l.relay()
		l.worker(func() error { return nil })
		testenv.Eventually(l.t, "the declaration", func() bool { return testenv.Value[bool](l.t, l.db, `SELECT EXISTS (TABLE jetbox.worker_handlers)`) })
		l.exec(`UPDATE jetbox.worker_handlers SET known = known || '{mail.send}'`)
		l.enqueue("mail.send", 2)
	}, holdups.NoConsumer, []string{"No stream accepts mail.send.", "2 jobs"}},
	"an endpoint is away": {func(l *lab) {
		l.relay()
		l.worker(func() error {
			return inbox.RetryAfter(time.Minute, errors.New("http billing.example: dial tcp 192.0.2.7:443: connect: connection refused"))
		})
		l.enqueue("jobs.a", 1)
	}, holdups.OneError, []string{"jobs.a is failing.", "1 job has been failing", "http billing.example: dial tcp 192.0.2.7:443: connect: connection refused"}},
	"one customer violates a constraint": {func(l *lab) {
		l.relay()
		l.worker(func() error {
			return inbox.RetryAfter(10*time.Second, errors.New("new row violates check constraint (SQLSTATE 23514)"))
		})
		l.enqueue("jobs.a", 1)
	}, holdups.OneError, []string{"jobs.a is failing.", "was “new row violates check constraint", "jetbox show "}},
	"a service accepts calls and does not answer": {func(l *lab) {
		l.relay()
		l.callingWorker(inbox.WorkerConfig{Calls: 2, HandlerTimeout: time.Hour}, func(ctx context.Context) { <-ctx.Done() })
		l.enqueue("jobs.a", 3)
	}, holdups.HandlerSlow, []string{"The handler of jobs.a is slow.", "1 job is waiting to start", "calls setting", "jetbox show "}},
	"a call ignores its timeout": {func(l *lab) {
		l.relay()
		l.callingWorker(inbox.WorkerConfig{HandlerTimeout: time.Hour}, func(ctx context.Context) { <-ctx.Done() })
		l.enqueue("jobs.a", 1)
		testenv.Eventually(l.t, "the call to be listed", func() bool { return testenv.Value[bool](l.t, l.db, `SELECT EXISTS (TABLE jetbox.at_work)`) })
		l.exec(`UPDATE jetbox.running SET started_at = started_at - interval '59 minutes'`)
		if got := l.holdups(); len(got) > 0 {
			l.t.Errorf("found %+v before the timeout", got)
		}
		l.exec(`UPDATE jetbox.running SET started_at = started_at - interval '2 minutes'`)
	}, holdups.HandlerSlow, []string{"is still running after its timeout", "jetbox show "}},
	"another subject occupies the queue": {(*lab).occupyQueue, holdups.SharedQueue, []string{"jobs.b is waiting behind the backlog of queue default.", "2 jobs are waiting to start (the oldest for at least"}},
	"another program has published to a work queue": {func(l *lab) {
		l.relay()
		js := l.jetStream()
		testenv.Eventually(l.t, "the stream", func() bool { _, err := js.Publish(l.t.Context(), "jobs.a", []byte("1")); return err == nil })
	}, holdups.NoWorker, []string{"No worker is processing jobs.a.", "1 job is waiting"}},
	"a certificate has expired": {func(l *lab) {
		l.relay()
		var calls atomic.Int64
		l.worker(func() error {
			now := time.Unix(1_800_000_000+calls.Add(1), 0) // each error contains a different timestamp
			return inbox.RetryAfter(time.Minute, errors.New("http billing.example: tls: failed to verify certificate: x509: certificate has expired or is not yet valid: current time "+
				now.UTC().Format(time.RFC3339)+" is after 2026-01-02T03:04:05Z"))
		})
		l.enqueue("jobs.a", 3)
	}, holdups.OneError, []string{"3 jobs have been failing", "http billing.example: tls: failed to verify certificate: x509: certificate has expired"}},
	"the worker was never started": {func(l *lab) {
		l.relay()
		l.enqueue("jobs.a", 2)
		l.enqueue("jobs.b", 1)
	}, holdups.NoWorker, []string{"No worker is processing jobs.a.", "2 jobs are waiting", "Start a worker", "jetbox worker"}},
	"retries are due, and no worker is running": {func(l *lab) {
		l.dueRetries(3, "1 minute")
	}, holdups.NoWorker, []string{"No worker is processing jobs.a.", "A retry has been waiting for a worker for at least 1 min", "no paper"}},
	"retries have long been due, and no worker is running": {func(l *lab) {
		l.dueRetries(3, "1 hour")
	}, holdups.NoWorker, []string{"No worker is processing jobs.a.", "3 jobs are waiting to start (the oldest for at least"}},
	"retries have long been due, and other retries occupy the worker": {func(l *lab) {
		l.dueRetries(3, "1 hour")
		l.exec(`INSERT INTO jetbox.running_count VALUES (gen_random_uuid(), '{"jobs.a": 1}', now() + interval '1 hour')`)
	}, holdups.Growing, []string{"jobs.a is waiting behind the backlog of queue default.", "Add workers"}},
	"the database is read-only": {func(l *lab) {
		l.enqueue("jobs.a", 2)
		l.exec(`DO $$ BEGIN EXECUTE format('ALTER DATABASE %I SET default_transaction_read_only = on', current_database()); END $$`)
		l.db.Reset()
	}, holdups.ReadOnly, []string{"The database is read-only.", "2 jobs are waiting", "BEGIN READ WRITE; ALTER DATABASE "}},
	"a handler's function is gone": {func(l *lab) {
		l.relay()
		l.worker(func() error {
			return inbox.RetryAfter(time.Minute, errors.New("function shop.ship(jetbox.message) does not exist (SQLSTATE 42883)"))
		})
		l.enqueue("jobs.a", 5)
	}, holdups.OneError, []string{"failing for all jobs", "uses an attempt", "jetbox retry --subject jobs.a", "function shop.ship(jetbox.message) does not exist"}},
	"an endpoint takes nothing for ten minutes": {func(l *lab) {
		l.relay()
		l.worker(func() error {
			return inbox.Busy(10*time.Minute, errors.New("http billing.example: answered 503 Service Unavailable"))
		})
		l.enqueue("jobs.a", 3)
	}, holdups.HandlerWaits, []string{"billing.example", "3 jobs", "do not count as attempts"}},
	"a token has expired": {func(l *lab) {
		l.relay()
		l.worker(func() error { return inbox.Permanent(errors.New("http billing.example: answered 401 Unauthorized")) })
		l.enqueue("jobs.a", 2)
	}, holdups.DeadLetters, []string{"2 jobs on jobs.a are dead letters.", "http billing.example: answered 401 Unauthorized", "jetbox dead redrive --subject jobs.a"}},
	"a worker runs with an old file": {func(l *lab) {
		l.relay()
		w, err := inbox.NewWorker(l.db, l.dial, inbox.WorkerConfig{FilterSubjects: []string{"jobs.>"}},
			inbox.On("jobs.invoice", func(context.Context, inbox.Message[int]) (any, error) { return nil, nil }))
		l.must(err)
		l.start(w.Run)
		l.enqueue("jobs.gift", 1)
	}, holdups.NoConsumer, []string{"No worker has a handler for jobs.gift.", "1 job is waiting", "Deploy a handler"}},
	"an ordered key has no handler": {func(l *lab) {
		l.exec(`INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.gift', true)`)
		l.relay()
		l.worker(free)
		l.exec(`INSERT INTO jetbox.outbox (subject, key, payload) SELECT 'jobs.gift', 'k', '1' FROM generate_series(1, 9)`)
	}, holdups.NoConsumer, []string{"No worker has a handler for jobs.gift.", "9 jobs are waiting"}},
	"a session has a lock on the inbox": {func(l *lab) {
		l.relay()
		l.worker(free)
		l.enqueue("jobs.a", 1)
		testenv.Eventually(l.t, "the first message to be done", func() bool { return testenv.Value[int](l.t, l.db, `SELECT count(*) FROM jetbox.inbox`) == 1 })
		backup, err := l.db.Begin(l.t.Context())
		l.must(err)
		l.t.Cleanup(func() { _ = backup.Rollback(context.Background()) })
		_, err = backup.Exec(l.t.Context(), `SET LOCAL application_name = 'nightly-backup'; LOCK TABLE jetbox.inbox IN SHARE MODE`)
		l.must(err)
		l.enqueue("jobs.a", 2)
	}, holdups.Locked, []string{"waiting for a lock on jetbox.inbox", "nightly-backup", "pg_terminate_backend("}},
	"the worker may log in no more": {func(l *lab) {
		login := strings.ReplaceAll("w_"+uuid.NewString(), "-", "")
		l.exec(`CREATE ROLE ` + login + ` LOGIN PASSWORD 'x' IN ROLE jetbox_worker`)
		l.t.Cleanup(func() { _, _ = l.db.Exec(context.Background(), `DROP ROLE `+login) }) // an error is harmless, because the server is discarded after the tests
		cfg := l.db.Config().Copy()
		cfg.ConnConfig.User, cfg.ConnConfig.Password = login, "x"
		db, err := pgxpool.NewWithConfig(l.t.Context(), cfg)
		l.must(err)
		l.t.Cleanup(db.Close)
		l.relay()
		w, err := inbox.NewWorker(db, l.dial, inbox.WorkerConfig{}, inbox.OnTx("jobs.a", func(context.Context, pgx.Tx, inbox.Message[int]) (any, error) { return nil, nil }))
		l.must(err)
		l.start(w.Run)
		l.enqueue("jobs.a", 1)
		testenv.Eventually(l.t, "the first message to be done", func() bool { return testenv.Value[int](l.t, l.db, `SELECT count(*) FROM jetbox.inbox`) == 1 })
		l.exec(`ALTER ROLE ` + login + ` NOLOGIN`)
		l.exec(`SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = $1`, login)
		l.enqueue("jobs.a", 2)
	}, holdups.WorkerStuck, []string{"A worker for jobs.a has received jobs, but is not running any.", "2 jobs are waiting", "rejected connection to Postgres", "Check the worker's log"}},
	"an open transaction has answered a job that has not started": {(*lab).answerUncommitted, holdups.OldTransaction, []string{" s.", "It has called jetbox.answer", "SELECT pg_terminate_backend("}},
	"an uncommitted answer keeps a worker waiting":                {(*lab).answerUncommitted, holdups.WorkerStuck, []string{"A worker for jobs.a has received jobs", "1 job is waiting"}},
	"dead letters hold up keys for one reason": {func(l *lab) {
		l.exec(`INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.a', true)`)
		l.relay()
		l.worker(func() error { return inbox.Permanent(errors.New("permission denied for table orders")) })
		l.exec(`INSERT INTO jetbox.outbox (subject, key, payload) SELECT 'jobs.a', n % 3, '1' FROM generate_series(1, 9) n`)
	}, holdups.HeldKey, []string{"blocking 3 keys", "All failed with “permission denied for table orders”", "jetbox dead redrive --all --subject jobs.a"}},
	"the relay waits for a standby": {func(l *lab) {
		l.relay()
		leader := ""
		testenv.Eventually(l.t, "a relay that leads", func() bool {
			leader = testenv.Value[string](l.t, l.db, `SELECT coalesce(max(owner), '') FROM jetbox.relay_lease WHERE expires_at > now()`)
			return leader != ""
		})
		h := l.beat(leader, "relay", daemon.Details{})
		h.Trouble = func() error {
			return errors.New("standby berlin is not connected: messages wait for it")
		}
		l.start(h.Run)
	}, holdups.RelayTrouble, []string{"The relay cannot publish.", "standby berlin is not connected", "Fix the error."}},
	"another program's stream has the subjects": {func(l *lab) {
		r, err := outbox.NewRelay(l.db.Config().ConnConfig, l.dial, outbox.RelayConfig{Owner: "r", Streams: []jetstream.StreamConfig{l.stream}})
		l.must(err)
		h := l.beat("r", "relay", daemon.Details{})
		h.Trouble = func() error { return r.Ready(l.t.Context()) }
		l.start(r.Run)
		l.start(h.Run)
		js := l.jetStream()
		testenv.Eventually(l.t, "the stream", func() bool { _, err := js.Stream(l.t.Context(), "JOBS"); return err == nil })
		testenv.Eventually(l.t, "the other stream", func() bool { // the relay may recreate its own stream
			_ = js.DeleteStream(l.t.Context(), "JOBS")
			_, err := js.CreateStream(l.t.Context(), jetstream.StreamConfig{Name: "BILLING", Subjects: []string{"jobs.invoice"}})
			return err == nil
		})
	}, holdups.StreamGone, []string{"Stream JOBS does not exist, and the relay has not created it.", "declare stream BILLING under streams in jetbox.yaml", "Fix the error."}},
	"a relay that runs cannot lead": {func(l *lab) {
		h := l.beat("r", "relay", daemon.Details{})
		h.Trouble = func() error { return errors.New("connect to nats: connection refused") }
		l.start(h.Run)
		l.enqueue("jobs.a", 2)
	}, holdups.NoRelay, []string{"No relay is the leader.", "reports an error: connect to nats: connection refused.", "The relay then recovers automatically"}},
	"the last relay has ended": {func(l *lab) {
		h := l.beat("r", "relay", daemon.Details{})
		_ = daemon.Run(l.t.Context(), h, service(func(context.Context) error { return errors.New("stream JOBS has no subjects") }))
		l.enqueue("jobs.a", 2)
	}, holdups.NoRelay, []string{"No relay is running.", "The last relay exited", "stream JOBS has no subjects", "restart the relay"}},
	"a relay has lost its rights": {func(l *lab) {
		l.start(l.beat("r", "relay", daemon.Details{}).Run)
		l.enqueue("jobs.a", 2)
	}, holdups.NoRelay, []string{"No relay is the leader.", "A relay on h sent its last heartbeat", "Check its log"}},
	"a rule lets fewer messages through than come": {func(l *lab) {
		l.exec(`INSERT INTO jetbox.subject (pattern, per_second) VALUES ('jobs.a', 1)`)
		l.relay()
		l.worker(free)
		l.enqueue("jobs.a", 600)
	}, holdups.Limited, []string{"The backlog of jobs.a is waiting for its limits: 1 per second.", "jobs are waiting", "jobs.a"}},
	"unanswered messages use up a concurrency limit": {func(l *lab) {
		l.exec(`INSERT INTO jetbox.subject (pattern, at_once) VALUES ('jobs.a', 2)`)
		l.relay()
		begin := inbox.On("jobs.>", func(context.Context, inbox.Message[any]) (any, error) { return nil, nil })
		w, err := inbox.NewWorker(l.db, l.dial, inbox.WorkerConfig{}, begin.Limit(inbox.Limits{AnswerWithin: time.Hour}))
		l.must(err)
		l.start(w.Run)
		l.enqueue("jobs.a", 5)
	}, holdups.Limited, []string{"waiting for its limits", "2 jobs are waiting for an answer"}},
	"somebody has paused the consumer": {func(l *lab) {
		l.relay()
		l.worker(free)
		testenv.Eventually(l.t, "the consumer", func() bool { _, err := l.jetStream().Consumer(l.t.Context(), "JOBS", "worker"); return err == nil })
		l.must(operator.PauseConsumer(l.t.Context(), l.db, l.jetStream(), "ada", "JOBS", "worker", time.Hour))
		l.enqueue("jobs.a", 2)
	}, holdups.ConsumerPaused, []string{"Consumer worker is paused for another", "paused by ada", "jetbox resume consumer --stream JOBS --consumer worker"}},
	"the last worker has ended": {func(l *lab) {
		l.relay()
		stop := l.worker(free)
		testenv.Eventually(l.t, "the consumer", func() bool { _, err := l.jetStream().Consumer(l.t.Context(), "JOBS", "worker"); return err == nil })
		stop()
		h := l.beat("w", "worker", daemon.Details{Stream: "JOBS", Consumer: "worker"})
		_ = daemon.Run(l.t.Context(), h, service(func(context.Context) error { return errors.New("SQL function public.gift does not exist") }))
		l.enqueue("jobs.a", 2)
	}, holdups.NoWorker, []string{"No worker is processing jobs.a.", "The last worker exited", "SQL function public.gift does not exist"}},
	"the leader has stalled": {func(l *lab) {
		l.publishOneAndStop()
		l.exec(`UPDATE jetbox.relay_lease SET owner = 'r', expires_at = now() + interval '1 hour'`)
		l.enqueue("jobs.a", 2)
		l.exec(`UPDATE jetbox.outbox SET created_at = now() - interval '2 minutes'`)
	}, holdups.Behind, []string{"The relay is falling behind.", "2 jobs are waiting to be published"}},
	"a dump was restored beside its original": {func(l *lab) {
		l.publishOneAndStop()
		l.exec(`UPDATE jetbox.relay_lease SET lineage = '1-1/00000001'; INSERT INTO jetbox.copy VALUES (jetbox.place(), 'app@7')`)
		l.enqueue("jobs.a", 2)
	}, holdups.Copy, []string{"copy of database app,", "2 jobs are waiting", streams.TakeOverCommand}},
	"the embedded server's disk is full": {func(l *lab) {
		l.publishOneAndStop()
		h := l.beat("n", fleet.DaemonKind, daemon.Details{})
		h.Trouble = func() error { return errors.New("no space left on device") }
		l.start(h.Run)
		l.enqueue("jobs.a", 2)
	}, holdups.EmbeddedNATS, []string{"no space left on device", "fix the disk"}},
	"NATS has restarted without its files": {func(l *lab) {
		l.must(streams.StandIn(l.t.Context(), l.jetStream(), l.stream))
	}, holdups.StreamFiles, []string{"Stream JOBS is kept in memory", streams.RecreateCommand}},
	"events arrive faster than they are handled": {func(l *lab) {
		l.stream = outbox.KeepFinished(l.stream)
		l.occupyQueue()
	}, holdups.Growing, []string{"jobs.b is waiting behind the backlog", "2 jobs are waiting", "Add workers"}},
	"one of two consumers of events has stopped": {func(l *lab) {
		l.stream = outbox.KeepFinished(l.stream)
		l.relay()
		l.worker(free)
		l.polling()
		_, err := l.jetStream().CreateConsumer(l.t.Context(), "JOBS", jetstream.ConsumerConfig{Durable: "stopped"})
		l.must(err)
		l.enqueue("jobs.a", 3)
	}, holdups.NoWorker, []string{"No worker is connected to consumer stopped.", "3 jobs are waiting"}},
	"a rule orders events that nobody consumes": {func(l *lab) {
		l.stream = outbox.KeepFinished(l.stream)
		l.exec(`INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.a', true)`)
		l.relay()
		l.enqueue("jobs.a", 2)
	}, holdups.RuleWithoutConsumer, []string{"The rule for jobs.a is blocking jobs.", "Start a worker or a subscriber"}},
	"a subscription names a missing stream": {func(l *lab) {
		l.subscribe("ORDERS")
	}, holdups.SubscriptionStopped, []string{"The subscription to stream ORDERS has stopped.", "The relay reports: "}},
	"a subscription has missed events": {func(l *lab) {
		l.subscribe("ORDERS")()
		l.exec(`UPDATE jetbox.subscription SET complete_until = now() - interval '1 hour', gap_until = now()`)
	}, holdups.SubscriptionGap, []string{"The subscription to stream ORDERS has stopped.", "are missing from the stream"}},
	"jobs have priorities but no limit": {func(l *lab) {
		l.relay()
		l.exec(`SELECT jetbox.enqueue('jobs.a', '1', headers => '{"Job-Priority": "10"}')`)
	}, holdups.PriorityIgnored, []string{"The priorities of jobs on jobs.a have no effect.", "at_once"}},
	"a listener has no handler": {func(l *lab) {
		l.exec(`SELECT jetbox.store_listeners('worker', '[{"subject": "jobs.mail", "pattern": "orders.>"}]')`)
	}, holdups.ListenerWithoutHandler, []string{"the listener jobs.mail", "orders.>", "jetbox listener remove jobs.mail"}},
	"a rollback has brought back a listener's old name": {func(l *lab) {
		l.exec(`INSERT INTO jetbox.listener (subject, pattern, program) VALUES ('jobs.old', 'orders.>', 'app'), ('jobs.new', 'orders.>', 'app');
			INSERT INTO jetbox.worker_handlers (worker, consumer, subjects, fallback, known, listeners)
			VALUES (gen_random_uuid(), 'app', '', false, '{jobs.old, jobs.new}', '[{"subject": "jobs.new", "pattern": "orders.>"}]')`)
	}, holdups.ListenersOverlap, []string{"jobs.new and jobs.old", "twice for each event"}},
	"two processes declare different rules": {func(l *lab) {
		l.exec(`SELECT jetbox.merge_rules('{"jobs.a": {"ordered": true, "at_once": 8}}', '1h'), jetbox.merge_rules('{"jobs.a": {"ordered": true}}', '1h')`)
	}, holdups.RulesDiffer, []string{"different rules for jobs.a", "Depending on the process, at_once is 8 or not set."}},
	"somebody has paused a subject": {func(l *lab) {
		l.pauseSubject("")
	}, holdups.SubjectPaused, []string{"The subject jobs.a is paused", "3 jobs are waiting", "jetbox resume subject jobs.a"}},
	"somebody has paused a failing subject": {func(l *lab) {
		l.relay()
		var wasPaused atomic.Bool
		l.worker(func() error {
			if wasPaused.Load() && testenv.Value[bool](l.t, l.db, `SELECT jetbox.paused_until('jobs.a', '') IS NULL`) {
				return nil
			}
			return inbox.RetryAfter(time.Second, nil)
		})
		l.enqueue("jobs.a", 3)
		l.await(`SELECT count(DISTINCT message_id) = 3 FROM jetbox.failed_attempt`)
		l.must(operator.PauseSubject(l.t.Context(), l.db, "ada", "jobs.a", "", time.Hour))
		wasPaused.Store(true)
	}, holdups.SubjectPaused, []string{"The subject jobs.a is paused", "3 jobs are waiting"}},
	"somebody has paused a key": {func(l *lab) {
		l.pauseSubject("17")
	}, holdups.SubjectPaused, []string{"with key 17 is paused", "3 jobs are waiting", "--key=17"}},
}

// Each incident must be diagnosed within ten seconds, with a text that says what to fix.
func TestFind_NamesTheCauseOfAnIncident(t *testing.T) {
	t.Parallel()
	for name, tt := range incidents {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := &lab{t: t, db: testenv.Database(t), broker: testenv.OwnNATS(t), stream: streams.Default()}
			tt.provoke(l)
			l.awaitProblem(tt.check, tt.says)
		})
	}
}

// awaitProblem waits for a problem that has the given check and contains all of says.
func (l *lab) awaitProblem(check string, says []string) {
	l.t.Helper()
	var last []holdups.Holdup
	l.t.Cleanup(func() {
		if l.t.Failed() {
			l.t.Logf("at the end: %+v", last)
		}
	})
	testenv.Eventually(l.t, "the cause", func() bool {
		last = l.holdups()
		return slices.ContainsFunc(last, func(h holdups.Holdup) bool {
			text := strings.Join([]string{h.What, h.Why, h.Next, h.Command}, " ")
			return h.Check == check && !slices.ContainsFunc(says, func(want string) bool { return !strings.Contains(text, want) })
		})
	})
}

func TestRead_NamesWhoHasATableToItself(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	repack, err := db.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = repack.Rollback(context.Background()) }()
	if _, err := repack.Exec(t.Context(), `SET LOCAL application_name = 'pg_repack'; LOCK TABLE jetbox.outbox`); err != nil {
		t.Fatal(err)
	}
	err = db.AcquireFunc(t.Context(), func(c *pgxpool.Conn) error {
		_, err := holdups.Read(t.Context(), c.Conn(), nil, errors.New("no broker"), nil)
		return err
	})
	if blocked, ok := errors.AsType[*holdups.BlockedError](err); !ok || !strings.Contains(err.Error(), "pg_repack") || blocked.Check != holdups.Locked {
		t.Errorf("Read = %v, want it to name the session", err)
	}
}

func TestFind_CountsNoCancelledMessageThatNobodyTakes(t *testing.T) {
	t.Parallel()
	l := &lab{t: t, db: testenv.Database(t), broker: testenv.OwnNATS(t), stream: streams.Default()}
	l.relay()
	w, err := inbox.NewWorker(l.db, l.dial, inbox.WorkerConfig{}, inbox.On("jobs.invoice", func(context.Context, inbox.Message[int]) (any, error) { return nil, nil }))
	l.must(err)
	l.start(w.Run)
	l.enqueue("jobs.invioce", 2)
	says := func(want int64) {
		t.Helper()
		testenv.Eventually(t, "the number of messages", func() bool {
			var found int64
			for _, h := range l.holdups() {
				if h.Check == holdups.NoConsumer {
					found = h.Messages
				}
			}
			return found == want
		})
	}
	says(2)
	rows, err := l.db.Query(t.Context(), `SELECT message_id FROM jetbox.outbox ORDER BY id`)
	l.must(err)
	ids, err := pgx.CollectRows(rows, pgx.RowTo[uuid.UUID])
	l.must(err)
	for i, want := range []int64{1, 0} {
		l.must(operator.Cancel(t.Context(), l.db, "ada", ids[i], "worker"))
		says(want)
	}
}

// dueRetries leaves a queue without a worker, and n failed jobs on jobs.a that have been waiting in Postgres for a worker for the given interval.
func (l *lab) dueRetries(n int, interval string) {
	stopRelay, stopWorker := l.relay(), l.worker(free)
	l.polling()
	l.await(`SELECT EXISTS (SELECT FROM jetbox.readers('jobs.a') WHERE queue)`)
	stopWorker()
	stopRelay()
	l.exec(`WITH w AS (
			INSERT INTO jetbox.waiting (id, message_id, pattern, line, subject, payload, due_at, turn_at)
			SELECT n, jetbox.uuidv7(), '', '', 'jobs.a', '1', now() - $2::text::interval, now() - $2::text::interval FROM generate_series(1, $1::int) n RETURNING *)
		INSERT INTO jetbox.failed_attempt (message_id, consumer, job_subject, attempt, error, failed_at, retry_at)
		SELECT message_id, 'worker', subject, 1, 'no paper', due_at - interval '1 second', due_at FROM w`, n, interval)
}

func TestReadActivity_CountsDueRetriesBesideTheJobsInTheStream(t *testing.T) {
	t.Parallel()
	testenv.Slow(t)
	l := &lab{t: t, db: testenv.Database(t), broker: testenv.OwnNATS(t), stream: streams.Default()}
	l.dueRetries(3000, "1 minute") // more than a sample holds
	js := l.jetStream()
	for range 5000 {
		_, err := js.Publish(t.Context(), "jobs.a", []byte("1"))
		l.must(err)
	}
	l.exec(`SELECT setval('jetbox.outbox_id_seq', 10000)`) // the samples of the outbox no longer cover the stream
	if got := l.facts().Jobs(); got.Retrying != 3000 || got.Waiting != 5000 || got.Running != 0 {
		t.Errorf("jobs = %+v, want 3000 retrying, 5000 waiting and none running", got)
	}
}

// answerUncommitted answers a job in a transaction that stays open until the test ends, and then starts the job's worker.
func (l *lab) answerUncommitted() {
	l.relay()
	l.enqueue("jobs.a", 1)
	tx, err := l.db.Begin(l.t.Context())
	l.must(err)
	l.t.Cleanup(func() { _ = tx.Rollback(context.Background()) })
	_, err = tx.Exec(l.t.Context(), `SET LOCAL application_name = shop; SELECT jetbox.answer(message_id) FROM jetbox.outbox`)
	l.must(err)
	w, err := inbox.NewWorker(l.db, l.dial, inbox.WorkerConfig{}, inbox.On("jobs.a", func(context.Context, inbox.Message[int]) (any, error) { return nil, nil }))
	l.must(err)
	l.start(w.Run)
}

// openReport starts a relay and a worker whose handler inserts into the table stock. It then runs sql in a transaction that stays
// open until the test ends.
func (l *lab) openReport(sql string) {
	l.exec(`CREATE TABLE stock (n int)`)
	l.relay()
	w, err := inbox.NewWorker(l.db, l.dial, inbox.WorkerConfig{HandlerTimeout: time.Hour}, inbox.OnTx("jobs.a", func(ctx context.Context, tx pgx.Tx, _ inbox.Message[int]) (any, error) {
		_, err := tx.Exec(ctx, `INSERT INTO stock VALUES (1)`)
		return nil, err
	}))
	l.must(err)
	l.start(w.Run)
	report, err := l.db.Begin(l.t.Context())
	l.must(err)
	l.t.Cleanup(func() { _ = report.Rollback(context.Background()) })
	_, err = report.Exec(l.t.Context(), `SET LOCAL application_name = 'report-of-the-month'; `+sql)
	l.must(err)
}

func TestFind_DoesNotBlameWorkersForAReadOnlyDatabase(t *testing.T) {
	t.Parallel()
	f := holdups.Facts{Standby: true, Streams: []holdups.Stream{{Name: "JOBS", Consumers: []holdups.Consumer{{Stream: "JOBS", Name: "worker", Waiting: 3}}}}}
	if got := holdups.Find(f); len(got) != 1 || got[0].Check != holdups.ReadOnly {
		t.Errorf("Find = %+v, want only the read-only database", got)
	}
}

func TestFind_DoesNotAdviseAnotherRelayWhileNATSIsUnreachable(t *testing.T) {
	t.Parallel()
	f := holdups.Facts{NATS: "connection refused", Daemons: []daemon.Alive{{Kind: "relay"}}}
	if got := about(f, holdups.NoRelay); len(got) != 1 || got[0].Command != "" || !strings.Contains(got[0].Next, "Check NATS") {
		t.Errorf("Find = %+v, want advice to check NATS", got)
	}
}

func TestFind_NamesATransactionThatBlocksScheduledJobs(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	for sql, want := range map[string]string{
		`SELECT jetbox.every('x', '@daily', 'jobs.a', '1')`: "that schedule does not run",
		`DELETE FROM jetbox.scheduled`:                      "scheduled jobs",
	} {
		testenv.Exec(t, db, `SELECT jetbox.schedule('jobs.a', '1', now())`)
		var f holdups.Facts
		err := pgx.BeginFunc(t.Context(), db, func(tx pgx.Tx) error {
			_, err := tx.Exec(t.Context(), sql)
			return errors.Join(err, db.AcquireFunc(t.Context(), func(c *pgxpool.Conn) (err error) {
				f, err = holdups.OldTransactions(t.Context(), c.Conn(), 0)
				return err
			}))
		})
		if got := about(f, holdups.OldTransaction); err != nil || len(got) != 1 || !strings.Contains(got[0].Why, want) {
			t.Errorf("after %s: found %+v (error: %v), want %q", sql, got, err, want)
		}
	}
}

func TestFind_NamesABlockingTransactionWhoseAgeIsHidden(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	testenv.Exec(t, db, `SELECT jetbox.schedule('jobs.a', '1', now() - interval '1 minute'), jetbox.every('x', '@daily', 'jobs.a', '1');
		UPDATE jetbox.repeat SET next_at = now() - interval '1 minute'; INSERT INTO jetbox.subject (pattern, at_once) VALUES ('jobs.a', 1)`)
	for _, table := range []string{"scheduled", "repeat", "subject"} {
		var f holdups.Facts
		read := func(operator pgx.Tx) (err error) {
			if _, err = operator.Exec(t.Context(), `SET LOCAL ROLE jetbox_operator`); err == nil {
				f, err = holdups.OldTransactions(t.Context(), operator.Conn(), time.Hour)
			}
			return err
		}
		err := pgx.BeginFunc(t.Context(), db, func(tx pgx.Tx) error {
			_, err := tx.Exec(t.Context(), `DELETE FROM jetbox.`+table)
			return errors.Join(err, pgx.BeginFunc(t.Context(), db, read))
		})
		if err != nil || len(f.Transactions) != 1 || f.Transactions[0].Table != table {
			t.Errorf("found %+v (error: %v), want the transaction that has locked jetbox.%s", f.Transactions, err, table)
		}
	}
}

// callingWorker starts a worker that calls handle for all subjects, outside of a transaction.
func (l *lab) callingWorker(cfg inbox.WorkerConfig, handle func(context.Context)) {
	cfg.DrainTimeout = time.Millisecond
	w, err := inbox.NewWorker(l.db, l.dial, cfg, inbox.On("jobs.>", func(ctx context.Context, _ inbox.Message[int]) (any, error) {
		handle(ctx)
		return nil, ctx.Err()
	}))
	l.must(err)
	l.start(w.Run)
}
