package embedded_test

import (
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/embedded"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// statementCounter is a pgx tracer that counts statements, except those that only control a transaction.
type statementCounter struct{ n atomic.Int64 }

var transactionControl = regexp.MustCompile(`(?i)^(begin|commit|savepoint|rollback)[^;]*$`)

func (c *statementCounter) count(sql string) {
	if !transactionControl.MatchString(sql) {
		c.n.Add(1)
	}
}

func (c *statementCounter) TraceQueryStart(ctx context.Context, _ *pgx.Conn, q pgx.TraceQueryStartData) context.Context {
	c.count(q.SQL)
	return ctx
}

func (c *statementCounter) TraceBatchQuery(_ context.Context, _ *pgx.Conn, q pgx.TraceBatchQueryData) {
	c.count(q.SQL)
}

func (*statementCounter) TraceBatchStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceBatchStartData) context.Context {
	return ctx
}
func (*statementCounter) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}
func (*statementCounter) TraceBatchEnd(context.Context, *pgx.Conn, pgx.TraceBatchEndData) {}

func TestRun_NeedsFewStatementsPerJobAtLowRates(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	const jobs, perSecond, most = 30, 5, 13
	db, counter := testenv.Database(t), &statementCounter{}
	testenv.Exec(t, db, `CREATE FUNCTION work(m jetbox.message) RETURNS int LANGUAGE sql AS 'SELECT 1'`)
	cfg := db.Config()
	cfg.ConnConfig.Tracer = counter
	traced, err := pgxpool.NewWithConfig(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(traced.Close)
	app, err := embedded.New(traced, embedded.Config{Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)}, inbox.SQLFunction("jobs.a", "public.work"))
	if err != nil {
		t.Fatal(err)
	}
	testenv.Start(t, app.Run)
	run := func(n int) {
		done := testenv.Value[int](t, db, `SELECT count(*) FROM jetbox.inbox`) + n
		for range n {
			testenv.Exec(t, traced, `INSERT INTO jetbox.outbox (subject, payload) VALUES ('jobs.a', '1')`)
			time.Sleep(time.Second / perSecond)
		}
		testenv.Eventually(t, fmt.Sprint(done, " jobs"), func() bool { return testenv.Value[int](t, db, `SELECT count(*) FROM jetbox.inbox`) == done })
	}
	run(2) // the statements of the start do not count
	before := counter.n.Load()
	run(jobs)
	perJob := float64(counter.n.Load()-before) / jobs
	if t.Logf("%.1f statements per job", perJob); perJob > most {
		t.Errorf("%.1f statements per job, want at most %d", perJob, most)
	}
}
