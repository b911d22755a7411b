package embedded_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/embedded"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// exchange is the traffic of one or more transactions. Statements that only control a transaction are not listed.
type exchange struct {
	statements []string
	roundTrips int
	arguments  string
}

// transactionLog is a pgx tracer that records the transactions that have ended.
type transactionLog struct {
	mu    sync.Mutex
	open  map[*pgx.Conn]exchange
	ended []exchange
}

func (l *transactionLog) addStatement(conn *pgx.Conn, sql string, args []any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.open[conn]
	if !transactionControl.MatchString(sql) {
		e.statements = append(e.statements, sql)
	}
	e.arguments += fmt.Sprint(args)
	l.open[conn] = e
}

func (l *transactionLog) endRoundTrip(conn *pgx.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.open[conn]
	e.roundTrips++
	if l.open[conn] = e; conn.PgConn().TxStatus() == 'I' {
		l.ended = append(l.ended, e)
		delete(l.open, conn)
	}
}

// about adds up the transactions that have id among their arguments.
func (l *transactionLog) about(id string) (sum exchange) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.ended {
		if strings.Contains(e.arguments, id) {
			sum.statements, sum.roundTrips = append(sum.statements, e.statements...), sum.roundTrips+e.roundTrips
		}
	}
	return sum
}

func (l *transactionLog) TraceQueryStart(ctx context.Context, conn *pgx.Conn, q pgx.TraceQueryStartData) context.Context {
	l.addStatement(conn, q.SQL, q.Args)
	return ctx
}

func (l *transactionLog) TraceBatchQuery(_ context.Context, conn *pgx.Conn, q pgx.TraceBatchQueryData) {
	l.addStatement(conn, q.SQL, q.Args)
}

func (*transactionLog) TraceBatchStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceBatchStartData) context.Context {
	return ctx
}

func (l *transactionLog) TraceQueryEnd(_ context.Context, conn *pgx.Conn, _ pgx.TraceQueryEndData) {
	l.endRoundTrip(conn)
}

func (l *transactionLog) TraceBatchEnd(_ context.Context, conn *pgx.Conn, _ pgx.TraceBatchEndData) {
	l.endRoundTrip(conn)
}

// The counts include the handler's own statement, if it has one, but not those that control the transaction or reset its session.
func TestRun_NeedsAFixedNumberOfStatementsForOneJob(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db, log := testenv.Database(t), &transactionLog{open: map[*pgx.Conn]exchange{}}
	testenv.Exec(t, db, `CREATE FUNCTION work(m jetbox.message) RETURNS int LANGUAGE sql AS 'SELECT 1'`)
	cfg := db.Config()
	cfg.ConnConfig.Tracer = log
	traced, err := pgxpool.NewWithConfig(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(traced.Close)
	inTx := func(ctx context.Context, tx pgx.Tx, _ inbox.Message[int]) (any, error) {
		_, err := tx.Exec(ctx, `SELECT 1`)
		return nil, err
	}
	app, err := embedded.New(traced, embedded.Config{Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)},
		inbox.On("jobs.call", func(context.Context, inbox.Message[int]) (any, error) { return nil, nil }),
		inbox.OnTx("jobs.tx", inTx), inbox.SQLFunction("jobs.sql", "public.work"))
	if err != nil {
		t.Fatal(err)
	}
	testenv.Start(t, app.Run)
	for _, want := range []struct {
		subject                string
		statements, roundTrips int
	}{{"jobs.call", 2, 2}, {"jobs.tx", 4, 3}, {"jobs.sql", 4, 3}} {
		// A job needs more statements if it is the first one on its connection, or if a periodic check is due.
		testenv.Eventually(t, fmt.Sprintf("a job with %+v", want), func() bool {
			id := testenv.Value[string](t, db, `SELECT jetbox.enqueue($1, '1')::text`, want.subject)
			var got exchange
			testenv.Eventually(t, "the job's commit", func() bool {
				got = log.about(id)
				return strings.Contains(strings.Join(got.statements, "\n"), "INSERT INTO jetbox.inbox ")
			})
			t.Logf("%s: %d round trips, %d statements: %.60q", want.subject, got.roundTrips, len(got.statements), got.statements)
			return len(got.statements) == want.statements && got.roundTrips == want.roundTrips
		})
	}
}
