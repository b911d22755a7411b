package processor

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestJob_ThatWasCheckedAheadTakesTwoRoundTrips(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.run(r.checkedJob(), insertEffect) // prepares the statements
	r.run(r.checkedJob(), insertEffect)
	want := [][]string{
		{"begin", "SELECT FROM pg_catalog.num_nulls(pg_catalog.set_config('jetbox.message'", "INSERT INTO effect"},
		{"SAVEPOINT", "INSERT INTO jetbox.inbox", "COMMIT", "RESET ALL", "CLOSE ALL", "UNLISTEN", "DISCARD TEMP", "DISCARD SEQUENCES", "SELECT pg_catalog.pg_advisory_unlock_all()"},
	}
	got := r.takeTrips()
	if !slices.EqualFunc(got, want, func(got, want []string) bool { return slices.EqualFunc(got, want, strings.HasPrefix) }) {
		t.Errorf("the job has sent %q, want %q", got, want)
	}
	r.expect(delivery.Succeeded, 1, 2)
}

// firstUses has at least one way to begin a handler for each method of pgx.Tx. Each of them inserts one effect.
var firstUses = map[string]func(context.Context, pgx.Tx) error{
	"Exec": insertEffect,
	"Exec/several statements": func(ctx context.Context, tx pgx.Tx) error {
		_, err := tx.Exec(ctx, `SELECT; INSERT INTO effect VALUES (1)`)
		return err
	},
	"Exec/simple protocol": func(ctx context.Context, tx pgx.Tx) error {
		_, err := tx.Exec(ctx, `SELECT; INSERT INTO effect VALUES ($1)`, pgx.QueryExecModeSimpleProtocol, 1)
		return err
	},
	"Exec/named arguments": func(ctx context.Context, tx pgx.Tx) error {
		_, err := tx.Exec(ctx, `INSERT INTO effect VALUES (@n)`, pgx.NamedArgs{"n": 1})
		return err
	},
	"Exec/after a cancelled statement": func(ctx context.Context, tx pgx.Tx) error {
		cancelled, cancel := context.WithCancel(ctx)
		cancel()
		if err := insertEffect(cancelled, tx); !errors.Is(err, context.Canceled) {
			return errors.Join(errors.New("the statement was not cancelled"), err)
		}
		return insertEffect(ctx, tx)
	},
	"Query": func(ctx context.Context, tx pgx.Tx) error {
		rows, _ := tx.Query(ctx, `INSERT INTO effect VALUES ($1) RETURNING n`, 1)
		_, err := pgx.CollectExactlyOneRow(rows, pgx.RowTo[int])
		return err
	},
	"Query/read to the end but not closed": func(ctx context.Context, tx pgx.Tx) error {
		rows, _ := tx.Query(ctx, `SELECT generate_series(1, 3)`)
		for rows.Next() {
		}
		return errors.Join(rows.Err(), insertEffect(ctx, tx))
	},
	"Query/after a failed scan": func(ctx context.Context, tx pgx.Tx) error {
		if rows, _ := tx.Query(ctx, `SELECT 'text'`); !rows.Next() || rows.Scan(new(time.Time)) == nil {
			return errors.New("the scan has not failed")
		}
		return insertEffect(ctx, tx)
	},
	"Query/result formats": func(ctx context.Context, tx pgx.Tx) error {
		rows, _ := tx.Query(ctx, `INSERT INTO effect VALUES (1) RETURNING n`, pgx.QueryResultFormats{pgx.TextFormatCode})
		rows.Close()
		return rows.Err()
	},
	"QueryRow": func(ctx context.Context, tx pgx.Tx) error {
		return tx.QueryRow(ctx, `INSERT INTO effect VALUES (1) RETURNING n`).Scan(new(int))
	},
	"QueryRow/no rows": func(ctx context.Context, tx pgx.Tx) error {
		if err := tx.QueryRow(ctx, `INSERT INTO effect VALUES ($1)`, 1).Scan(); !errors.Is(err, pgx.ErrNoRows) {
			return errors.Join(errors.New("the error is not ErrNoRows"), err)
		}
		return nil
	},
	"SendBatch": func(ctx context.Context, tx pgx.Tx) error {
		var b pgx.Batch
		var first, second int
		b.Queue(`SELECT 7`)
		b.Queue(`INSERT INTO effect VALUES ($1) RETURNING n`, 8).QueryRow(func(row pgx.Row) error { return row.Scan(&second) })
		results := tx.SendBatch(ctx, &b)
		if err := errors.Join(results.QueryRow().Scan(&first), results.Close()); first != 7 || second != 8 || results.Tx() != nil {
			return errors.Join(errors.New("the batch has the wrong results"), err)
		}
		return nil
	},
	"SendBatch/with a BEGIN of its own": func(ctx context.Context, tx pgx.Tx) error {
		var b pgx.Batch
		if b.BeginTx(pgx.TxOptions{}); tx.SendBatch(ctx, &b).Close() == nil {
			return errors.New("the batch was accepted")
		}
		return insertEffect(ctx, tx)
	},
	"CopyFrom": func(ctx context.Context, tx pgx.Tx) error {
		_, err := tx.CopyFrom(ctx, pgx.Identifier{"effect"}, []string{"n"}, pgx.CopyFromRows([][]any{{1}}))
		return err
	},
	"Prepare": func(ctx context.Context, tx pgx.Tx) error {
		if _, err := tx.Prepare(ctx, "add", `INSERT INTO effect VALUES ($1)`); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, "add", 1)
		return err
	},
	"Begin": func(ctx context.Context, tx pgx.Tx) error {
		return pgx.BeginFunc(ctx, tx, func(tx pgx.Tx) error { return insertEffect(ctx, tx) })
	},
	"Conn": func(ctx context.Context, tx pgx.Tx) error {
		return tx.Conn().PgConn().Exec(ctx, `INSERT INTO effect VALUES (1)`).Close()
	},
	"LargeObjects": func(ctx context.Context, tx pgx.Tx) error {
		objects := tx.LargeObjects()
		_, err := objects.Create(ctx, 0)
		return errors.Join(err, insertEffect(ctx, tx))
	},
}

func TestJob_SendsBeginBeforeAnyUseOfItsTransaction(t *testing.T) {
	t.Parallel()
	for method := range reflect.TypeFor[pgx.Tx]().Methods() {
		if firstUses[method.Name] == nil && method.Name != "Commit" && method.Name != "Rollback" { // package inbox hides these from handlers
			t.Errorf("no test begins with %s", method.Name)
		}
	}
	r := newRig(t)
	for name, use := range firstUses {
		t.Run(name, func(t *testing.T) {
			r.t = t
			testenv.Exec(t, r.db, `TRUNCATE effect`)
			r.run(r.checkedJob(), func(ctx context.Context, tx pgx.Tx) error { return errors.Join(use(ctx, tx), errors.New("undo")) })
			if sent := slices.Concat(r.takeTrips()...); !strings.HasPrefix(sent[0], "begin") {
				t.Errorf("the job has sent %q", sent)
			}
			r.expect(delivery.Retry, 1, 0)

			d := r.checkedJob()
			r.run(d, func(ctx context.Context, tx pgx.Tx) error {
				var id string
				if err := errors.Join(use(ctx, tx), tx.QueryRow(ctx, `SHOW jetbox.message`).Scan(&id)); err != nil || id != d.Env.ID.String() {
					t.Errorf("jetbox.message is %q, want %s: %v", id, d.Env.ID, err)
				}
				return nil
			})
			r.expect(delivery.Succeeded, 1, 1)
		})
	}
}

func TestJob_ThatNeverUsesItsTransactionIsRecorded(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	for _, failure := range []error{nil, nil, errors.New("no")} {
		d, want := r.checkedJob(), delivery.Succeeded
		r.run(d, func(context.Context, pgx.Tx) error { return failure })
		if failure != nil {
			want = delivery.Retry
		}
		r.expect(want, 1, 0)
		if isDone := testenv.Value[bool](t, r.db, `SELECT EXISTS (SELECT FROM jetbox.inbox WHERE message_id = $1)`, d.ID()); isDone != (failure == nil) {
			t.Errorf("after the error %v, the job is in the inbox: %t", failure, isDone)
		}
	}
}

func TestJob_IsNotDoneIfItHidesTheErrorOfItsFirstStatement(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	for sql, code := range map[string]string{`SELECT FROM missing WHERE $1 = 1`: "42P01", `SELECT 1 / ($1 - 1)`: "22012"} {
		r.run(r.checkedJob(), func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.Exec(ctx, sql, 1)
			if database.Code(err) != code || errors.As(err, new(pgx.ErrPreprocessingBatch)) {
				t.Errorf("%s has returned %#v", sql, err)
			}
			_ = insertEffect(ctx, tx)
			return nil
		})
		r.expect(delivery.Retry, 1, 0)
	}
}

func TestJob_FailsWithTheErrorOfAnArgumentThatCannotBeSent(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.run(r.checkedJob(), func(ctx context.Context, tx pgx.Tx) error {
		_, err := tx.Exec(ctx, `INSERT INTO effect VALUES ($1)`, struct{}{})
		return err
	})
	if got := testenv.Value[string](t, r.db, `SELECT string_agg(attempt || ' ' || error, ', ') FROM jetbox.failed_attempt`); !strings.HasPrefix(got, "1 failed to encode") {
		t.Errorf("the failed attempts are %q", got)
	}
	r.expect(delivery.Retry, 1, 0)
}

func TestJob_UsesNoAttemptIfItsConnectionIsFoundDead(t *testing.T) {
	t.Parallel()
	hide := func(ctx context.Context, tx pgx.Tx) error {
		_ = insertEffect(ctx, tx)
		return nil
	}
	r := newRig(t)
	for _, use := range []func(context.Context, pgx.Tx) error{insertEffect, firstUses["Query"], firstUses["QueryRow"], firstUses["Conn"], hide} {
		conn, err := r.Postgres.Pool.Acquire(t.Context())
		must(t, err)
		testenv.Exec(t, r.db, `TRUNCATE effect`)
		testenv.Exec(t, r.db, `SELECT pg_terminate_backend($1, 10000)`, conn.Conn().PgConn().PID())
		conn.Release()
		r.run(r.checkedJob(), use)
		r.expect(delivery.Succeeded, 2, 1)
	}
	if n := testenv.Value[int](t, r.db, `SELECT count(*) FROM jetbox.failed_attempt`); n > 0 {
		t.Errorf("%d attempts have been recorded", n)
	}
}

func TestJob_OfAFrozenWorkerLosesItsLocksOnAUsedConnection(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(cfg *pgxpool.Config) { cfg.ConnConfig.RuntimeParams["idle_in_transaction_session_timeout"] = "0" })
	r.Postgres.LongestCall = 500*time.Millisecond - 30*time.Second // cancels out the margin of the timeout
	r.run(r.checkedJob(), func(ctx context.Context, tx pgx.Tx) error {
		if r.calls > 1 {
			return insertEffect(ctx, tx)
		}
		var interval string
		var isLinux bool
		err := tx.QueryRow(ctx, `SELECT current_setting('client_connection_check_interval'), version() ~ 'linux' FROM pg_advisory_xact_lock(7)`).Scan(&interval, &isLinux)
		if err != nil || isLinux && interval != "2s" {
			t.Errorf("client_connection_check_interval is %q: %v", interval, err)
		}
		r.Postgres.LongestCall = 0
		testenv.Eventually(t, "the lock is released", func() bool { return testenv.Value[bool](t, r.db, `SELECT pg_try_advisory_xact_lock(7)`) })
		return nil
	})
	r.expect(delivery.Succeeded, 2, 1)
}

func TestJob_IsRecordedWhateverItsHandlerHasSet(t *testing.T) {
	t.Parallel()
	for _, sql := range []string{
		`SET LOCAL ROLE pg_monitor`, `SET ROLE pg_monitor`, `SET LOCAL SESSION AUTHORIZATION pg_monitor`, `SET LOCAL statement_timeout = 100`,
		`SET LOCAL search_path = ''`, `SET client_encoding = 'LATIN1'`,
	} {
		t.Run(sql, func(t *testing.T) {
			t.Parallel()
			r := newRig(t)
			r.handler.Then = "jobs.next"
			r.run(r.checkedJob(), insertEffect)
			for effects := 2; effects <= 3; effects++ {
				d := r.checkedJob()
				d.Env.Key = "Müller"
				r.run(d, func(ctx context.Context, tx pgx.Tx) error {
					_, err := tx.Exec(ctx, `INSERT INTO effect VALUES (1); `+sql)
					return err
				})
				r.expect(delivery.Succeeded, 1, effects)
			}
			if n := testenv.Value[int](t, r.db, `SELECT count(*) FROM jetbox.outbox WHERE key = 'Müller'`); n != 2 {
				t.Errorf("%d next steps have the key of their job, want 2", n)
			}
		})
	}
}

func TestJob_IsNotCalledOnAnExpiredCheck(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	for _, isOutside := range []bool{false, true} {
		r.handler.Outside = isOutside
		d := r.job()
		d.NoteCheck(time.Now())
		testenv.Exec(t, r.db, `INSERT INTO jetbox.outbox (message_id, subject, payload) VALUES ($1, 'jobs.a', '{}')`, d.ID())
		testenv.Exec(t, r.db, `SELECT jetbox.set_subject_pause('jobs.a', '', '', '^jobs[.]a$', '1 hour', 'ada')`)
		time.Sleep(delivery.CheckValid)
		r.calls = 0
		if isOutside {
			must(t, r.runAlone(t.Context(), d))
		} else {
			r.run(d, insertEffect)
		}
		r.expect(delivery.Paused, 0, 0)
	}
}

// queryTracer collects the queries that are not part of a batch.
type queryTracer struct{ sql sync.Map }

func (q *queryTracer) TraceQueryStart(ctx context.Context, _ *pgx.Conn, data pgx.TraceQueryStartData) context.Context {
	q.sql.Store(data.SQL, nil)
	return ctx
}

func (*queryTracer) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

func TestJob_ShowsItsFirstStatementToTheApplicationsTracer(t *testing.T) {
	t.Parallel()
	var tracer queryTracer
	r := newRig(t, func(cfg *pgxpool.Config) { cfg.ConnConfig.Tracer = &tracer })
	r.run(r.checkedJob(), firstUses["QueryRow"])
	if _, seen := tracer.sql.Load(`INSERT INTO effect VALUES (1) RETURNING n`); !seen {
		t.Error("the tracer has not seen the query")
	}
}
