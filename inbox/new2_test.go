package inbox_test

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestWorker_RepeatsEveryHookOfAPoolFromNew2(t *testing.T) {
	t.Parallel()
	c := newCast(t)
	role := c.worker.Config().ConnConfig.User
	c.exec(`GRANT pg_monitor TO ` + role)
	c.exec(`GRANT ALL ON effect, effect_n_seq TO PUBLIC`)
	var options pgxpool.Options
	options.Connection.ConnectOptions2.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		return conn.Exec(ctx, `SET timezone = 'Asia/Tokyo'`).Close()
	}
	options.Connection.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
		if _, err := conn.LoadType(ctx, "optional"); err == nil {
			t.Error("the optional type exists")
		}
		_, err := conn.Exec(ctx, `SELECT set_config('app.region', $1, false)`, "home")
		return err
	}
	options.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, `SET ROLE `+role)
		return err
	}
	c.runCareless(testenv.New2(t, c.db.Config().ConnConfig, "", options))
	c.wantCount(10, "jobs that saw only what the hooks had set", `SELECT count(*) FROM effect WHERE note = $1`, role+" home Asia/Tokyo")
}

func TestWorker_ChoosesItsOwnEncodingAndQueryModeWithAPoolFromNew2(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	e.publishNumbers(5, noKey)
	one := e.config()
	one.Concurrency = 1
	db := testenv.New2(t, e.db.Config().ConnConfig, "client_encoding=LATIN1 default_query_exec_mode=cache_describe", pgxpool.Options{})
	e.startOn(db, e.dial, one, inbox.OnTx(jetbox.Subject[int](e.subject("n")), func(ctx context.Context, tx pgx.Tx, _ inbox.Message[int]) (found string, err error) {
		err = tx.QueryRow(ctx, `SELECT chr(252) || count(*) FROM pg_prepared_statements`).Scan(&found)
		return found, err
	}))
	e.eventuallySettled()
	e.wantCount(5, "jobs that read UTF-8, and had no prepared statement", `SELECT count(*) FROM jetbox.inbox WHERE result #>> '{}' = 'ü0'`)
}

func TestWorker_KeepsWhatAPoolerHasSetWithAPoolFromNew2(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	bouncer := testenv.StartPgBouncer(t, e.db.Config().ConnConfig, "transaction", 10, "connect_query='SET app.region = home'")
	db, err := pgxpool.New2(t.Context(), bouncer.URL+"&timezone=Asia/Tokyo", pgxpool.Options{
		Connection: pgx.ConnectOptions2{DefaultQueryExecMode: new(pgx.QueryExecModeCacheDescribe)},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	e.runCareless(db)
	e.wantCount(10, "jobs that saw only the pooler's settings", `SELECT count(*) FROM effect WHERE note = $1`, e.db.Config().ConnConfig.User+" home Asia/Tokyo")
}
