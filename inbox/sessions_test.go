package inbox_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// carelessSQL creates a handler that stores what it finds in its session, and then changes the session for good.
const carelessSQL = `
CREATE SEQUENCE public.numbers;
GRANT USAGE ON public.numbers TO PUBLIC;
CREATE FUNCTION public.careless(m jetbox.message) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
	INSERT INTO public.effect (message_id, consumer, note) SELECT m.message_id, pg_backend_pid(), concat_ws(' ', current_user,
		current_setting('app.region', true), current_setting('timezone'), nullif(current_setting('app.tenant', true), ''), to_regclass('staging'),
		(SELECT 'locked' FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'advisory' AND objid = 77), (SELECT pg_listening_channels()));
	BEGIN
		RAISE 'the session remembers the value % of a sequence', currval('public.numbers');
	EXCEPTION WHEN object_not_in_prerequisite_state THEN
		PERFORM nextval('public.numbers');
	END;
	LISTEN news;
	PERFORM set_config('app.tenant', 'a', false), set_config('app.region', 'elsewhere', false), pg_advisory_lock_shared(77);
	CREATE TEMP TABLE staging ();
	SET timezone = 'Africa/Lagos';
	SET ROLE pg_monitor;
	IF m.attempt = 1 AND m.payload::text = '3' THEN
		RAISE 'the first attempt fails';
	END IF;
END $$`

// runCareless runs ten jobs of carelessSQL, one at a time.
func (e *env) runCareless(db *pgxpool.Pool) {
	e.t.Helper()
	e.exec(carelessSQL)
	e.publishNumbers(10, noKey)
	cfg := e.config()
	cfg.Concurrency = 1
	_, stop := e.startOn(db, e.dial, cfg, inbox.SQLFunction(e.subject("n"), "public.careless"))
	e.eventuallySettled()
	stop()
}

func TestWorker_RepeatsTheStatementsOfAfterConnectWithoutReconnecting(t *testing.T) {
	t.Parallel()
	c := newCast(t)
	cfg, role := c.db.Config(), c.worker.Config().ConnConfig.User
	c.exec(`GRANT pg_monitor TO ` + role)
	c.exec(`GRANT ALL ON effect, effect_n_seq TO PUBLIC`)
	var hooks atomic.Int32
	cfg.ConnConfig.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		return conn.Exec(ctx, `SET timezone = 'Asia/Tokyo'; PREPARE one AS SELECT 1`).Close()
	}
	cfg.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
		hooks.Add(1)
		_, missing := conn.LoadType(ctx, "optional")
		_, err := conn.Exec(ctx, `SELECT set_config('app.region', $1, false), set_config('role', $2, false)`, "home", role)
		if missing == nil {
			t.Error("the optional type exists")
		}
		return err
	}
	application := c.open(cfg)
	c.runCareless(application)
	c.wantCount(10, "jobs that saw only what the hooks had set", `SELECT count(*) FROM effect WHERE note = $1`, role+" home Asia/Tokyo")
	if sessions := query[int](c.env, `SELECT count(DISTINCT consumer) FROM effect`); sessions > 5 || hooks.Load() > 9 {
		t.Errorf("ten jobs ran in %d sessions, and the hook was called %d times", sessions, hooks.Load())
	}
	for _, conn := range application.AcquireAllIdle(t.Context()) {
		var state string
		err := conn.QueryRow(t.Context(), `SELECT current_user || ' ' || current_setting('app.region')`).Scan(&state)
		if conn.Release(); err != nil || state != role+" home" {
			t.Errorf("the application's connection has %q, %v", state, err)
		}
	}
}

func TestWorker_ReturnsToTheUserAndTheRoleThatItConnectedWith(t *testing.T) {
	t.Parallel()
	c := newCast(t)
	cfg, role := c.db.Config(), c.worker.Config().ConnConfig.User
	cfg.ConnConfig.RuntimeParams["role"] = role
	c.exec(`CREATE TABLE checked_late (n int UNIQUE DEFERRABLE)`) // makes the worker run deferred constraints, with its role
	c.publishNumbers(5, noKey)
	one := c.config()
	one.Concurrency = 1
	c.startOn(c.open(cfg), c.dial, one, inbox.OnTx(jetbox.Subject[int](c.subject("n")), func(ctx context.Context, tx pgx.Tx, _ inbox.Message[int]) (who string, err error) {
		if err := tx.QueryRow(ctx, `SELECT session_user || ' ' || current_user`).Scan(&who); err != nil {
			return "", err
		}
		_, err = tx.Exec(ctx, `SET SESSION AUTHORIZATION pg_monitor`) // which has no access to the inbox
		return who, err
	}))
	c.eventuallySettled()
	c.wantCount(5, "jobs that began with the connection's user and role", `SELECT count(*) FROM jetbox.inbox WHERE result #>> '{}' = $1`, cfg.ConnConfig.User+" "+role)
}

func TestWorker_KeepsWhatAPoolerHasSet(t *testing.T) {
	t.Parallel()
	for mode, region := range map[string]string{"transaction": "home", "session": "%"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			e := newEnv(t)
			bouncer := testenv.StartPgBouncer(t, e.db.Config().ConnConfig, mode, 10, "connect_query='SET app.region = home'", "server_reset_query =")
			cfg, err := pgxpool.ParseConfig(bouncer.URL + "&default_query_exec_mode=cache_describe&timezone=Asia/Tokyo")
			if err != nil {
				t.Fatal(err)
			}
			db := e.open(cfg.Copy())
			e.runCareless(db)
			db.Close()
			e.wantCount(10, "jobs that saw the pooler's settings", `SELECT count(*) FROM effect WHERE note LIKE $1 AND note !~ 'elsewhere'`,
				cfg.ConnConfig.User+" "+region+" Asia/Tokyo")
			other := e.open(cfg)
			for range other.Config().MaxConns {
				tx, err := other.Begin(t.Context()) // each open transaction has another session
				if err != nil {
					t.Fatal(err)
				}
				defer func() { _ = tx.Rollback(context.Background()) }()
				var got string
				if err := tx.QueryRow(t.Context(), `SELECT current_setting('app.region')`).Scan(&got); err != nil || got != "home" {
					t.Errorf("another client has the region %q, %v", got, err)
				}
			}
		})
	}
}

func TestWorker_RefusesToRunAHandlerBelowTheIsolationLevelOfItsDatabase(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	cfg := e.db.Config()
	cfg.AfterConnect, cfg.ConnConfig.RuntimeParams["jetbox.read_committed"] = nil, "off"
	external := inbox.On(jetbox.Subject[int](e.subject("n")), func(context.Context, inbox.Message[int]) (none, error) { return none{}, nil })
	prepare := func(h inbox.Handler) error {
		w, err := inbox.NewWorker(e.open(cfg.Copy()), e.dial, e.config(), h)
		return errors.Join(err, w.Prepare(t.Context()))
	}
	if err := prepare(e.effect("n")); !errors.Is(err, inbox.ErrIsolation) || !strings.Contains(err.Error(), "default_transaction_isolation is repeatable read") {
		t.Errorf("Prepare = %v, want a refusal that names the setting", err)
	}
	if err := prepare(external); err != nil {
		t.Errorf("a handler without a transaction is refused: %v", err)
	}
	delete(cfg.ConnConfig.RuntimeParams, "jetbox.read_committed")
	e.exec(`ALTER DATABASE ` + cfg.ConnConfig.Database + ` RESET jetbox.read_committed`)
	cfg.ConnConfig.RuntimeParams["options"] = "-c jetbox.read_committed=on"
	if err := prepare(e.effect("n")); err != nil {
		t.Errorf("the handler is refused although the user has allowed it: %v", err)
	}
}

func TestWorker_HoldsJobsWhileItsDatabaseAsksForAStricterLevel(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	e := newEnv(t)
	testenv.Plain(t, e.db, "the worker must start at READ COMMITTED")
	cfg, log := e.journaled()
	e.startReady(testenv.AsOthers(t, e.db), cfg, e.effect("n"))
	alter := `ALTER DATABASE ` + e.db.Config().ConnConfig.Database
	e.exec(alter + ` SET default_transaction_isolation = serializable`)
	testenv.Eventually(t, "the worker to notice", func() bool {
		e.publish("n", "1")
		return log.has("jobs are waiting", "default_transaction_isolation is serializable")
	})
	e.exec(alter + ` RESET default_transaction_isolation`)
	e.eventuallySettled()
	e.wantNoTrace()
}

func TestHandlers_ShareATransactionOnlyIfTheyAskForIt(t *testing.T) {
	t.Parallel()
	inBatch := func(subject string) inbox.Handler {
		return inbox.OnBatch(jetbox.Subject[int](subject), func(ctx context.Context, tx pgx.Tx, ms []inbox.Message[int]) ([]none, error) {
			_, err := tx.Exec(ctx, `SELECT public.note(ROW(gen_random_uuid(), $1, NULL, NULL, NULL, NULL, NULL, 1)) FROM generate_series(1, $2)`, subject, len(ms))
			return make([]none, len(ms)), err
		})
	}
	inSQL := func(subject string) inbox.Handler { return inbox.SQLFunction(subject, "public.note") }
	inSQLBatches := func(subject string) inbox.Handler { return inSQL(subject).InBatches() }
	oneJob := func(ctx context.Context, c inbox.Call, next func(context.Context) error) error {
		if len(c.Messages) != 1 {
			t.Errorf("middleware got %d jobs", len(c.Messages))
		}
		return next(ctx)
	}
	for name, tt := range map[string]struct {
		handler            func(subject string) inbox.Handler
		middleware, inBulk []inbox.Middleware
		shares             bool
	}{
		"SQLFunction":             {handler: inSQL},
		"InBatches":               {handler: inSQLBatches, shares: true},
		"OnBatch":                 {handler: inBatch, shares: true},
		"OwnTransaction":          {handler: func(subject string) inbox.Handler { return inBatch(subject).OwnTransaction() }},
		"OnBatch with Middleware": {handler: inBatch, middleware: []inbox.Middleware{oneJob}},
		"with BatchMiddleware":    {handler: inSQLBatches, middleware: []inbox.Middleware{oneJob}, inBulk: []inbox.Middleware{}, shares: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := newEnv(t)
			e.exec(`CREATE FUNCTION public.note(m jetbox.message) RETURNS void LANGUAGE sql AS
				'INSERT INTO effect (message_id, consumer, note) VALUES (m.message_id, m.subject, pg_current_xact_id())'`)
			for range 30 {
				e.publish("a", "1")
				e.publish("b", "1")
			}
			cfg := e.config()
			cfg.Middleware, cfg.BatchMiddleware, cfg.Concurrency = tt.middleware, tt.inBulk, 1
			e.start(cfg, tt.handler(e.subject("a")), tt.handler(e.subject("b")))
			e.eventuallySettled()
			e.wantEffects(60)
			if n := query[int](e, `SELECT count(DISTINCT note) FROM effect`); (n < 60) != tt.shares {
				t.Errorf("60 jobs ran in %d transactions", n)
			}
			e.wantCount(0, "transactions with two handlers", `SELECT count(*) FROM (SELECT FROM effect GROUP BY note HAVING count(DISTINCT consumer) > 1) t`)
		})
	}
}

// Postgres plans the first five executions of a statement separately, and keeps doing so if those plans look cheaper than a reusable one.
func TestWorker_SendsNoStatementThatIsPlannedForEachJob(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	e.exec(`CREATE FUNCTION public.replanned(m jetbox.message) RETURNS text LANGUAGE plpgsql AS $$ BEGIN
		RETURN (SELECT string_agg(left(statement, 200), '; ') FROM pg_prepared_statements WHERE custom_plans > 5);
	END $$`)
	cfg := e.config()
	cfg.Concurrency = 1
	e.startOn(e.db, e.dial, cfg, inbox.SQLFunction(e.subject("n"), "public.replanned"))
	for range 30 { // one at a time, so that each job has its own check
		e.publishNumbers(1, noKey)
		e.eventuallySettled()
	}
	if found := query[string](e, `SELECT coalesce(max(result #>> '{}'), '') FROM jetbox.inbox`); found != "" {
		t.Errorf("these statements are planned each time: %s", found)
	}
}
