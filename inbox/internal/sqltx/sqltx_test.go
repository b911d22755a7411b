package sqltx

import (
	"context"
	"database/sql"
	"errors"
	"reflect"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

var errOwned = errors.New("owned")

// inside runs do as a handler would, and then rolls back.
func inside(t testing.TB, db *pgxpool.Pool, do func(pgx.Tx, *sql.Tx)) {
	t.Helper()
	tx, err := db.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = tx.Rollback(context.WithoutCancel(t.Context())) }()
	if err := Run(t.Context(), tx, errOwned, func(std *sql.Tx) error { do(tx, std); return nil }); err != nil {
		t.Error(err)
	}
}

// A query must return the same values inside a handler as in the rest of the program.
func TestRows_HaveTheValuesOfPgxsOwnDriver(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	pool := stdlib.OpenDBFromPool(db)
	defer func() { _ = pool.Close() }()
	for _, value := range []string{
		`true`, `1::int2`, `-2::int4`, `9007199254740993`, `1.5::float4`, `1e300::float8`, `12345678901234567890.123::numeric`,
		`'ä '::text`, `'x'::char(3)`, `'\x00ff'::bytea`, `'{"b": 1,  "a": [null]}'::json`, `'{"b": 1}'::jsonb`, `'<a/>'::xml`,
		`'2024-02-29'::date`, `'infinity'::date`, `'2024-02-29 12:34:56.789'::timestamp`, `'2024-02-29 12:34:56.789+02'::timestamptz`,
		`'0190a6c5-7b1e-7000-8000-000000000001'::uuid`, `'1 day 02:03:04'::interval`, `ARRAY['a', NULL, 'b,c']`, `ARRAY[1, 2]`,
		`NULL::int`, `NULL::bytea`, `42::oid`, `'12:00'::time`, `'10.0.0.1'::inet`, `'[1,5)'::int4range`, `'on'::text::varchar`,
	} {
		var want, got any
		if err := pool.QueryRowContext(t.Context(), `SELECT `+value).Scan(&want); err != nil {
			t.Fatalf("%s: %v", value, err)
		}
		inside(t, db, func(_ pgx.Tx, tx *sql.Tx) {
			if err := tx.QueryRowContext(t.Context(), `SELECT `+value).Scan(&got); err != nil {
				t.Errorf("%s: %v", value, err)
			}
		})
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%s is %#v in a handler, and %#v elsewhere", value, got, want)
		}
	}
}

func TestTx_RunsStatementsOfEachKind(t *testing.T) {
	t.Parallel()
	inside(t, testenv.Database(t), func(outer pgx.Tx, tx *sql.Tx) {
		ctx := t.Context()
		if _, err := tx.ExecContext(ctx, `CREATE TEMP TABLE n (n int PRIMARY KEY)`); err != nil {
			t.Fatal(err)
		}
		insert, err := tx.PrepareContext(ctx, `INSERT INTO n SELECT unnest($1::int[])`)
		if err != nil {
			t.Fatal(err)
		}
		for _, list := range [][]int{{1, 2, 3}, {4}} {
			result, err := insert.ExecContext(ctx, list)
			if err != nil {
				t.Fatal(err)
			}
			if n, _ := result.RowsAffected(); n != int64(len(list)) {
				t.Errorf("%d rows affected, want %d", n, len(list))
			}
		}
		for _, sql := range []string{`SAVEPOINT mine`, `DELETE FROM n`, `ROLLBACK TO SAVEPOINT mine`} {
			if _, err := tx.ExecContext(ctx, sql); err != nil {
				t.Fatal(err)
			}
		}
		rows, err := tx.QueryContext(ctx, `SELECT n FROM n WHERE n > $1 ORDER BY n`, 1)
		if err != nil {
			t.Fatal(err)
		}
		var got []int
		for rows.Next() {
			var n int
			if err := rows.Scan(&n); err != nil {
				t.Fatal(err)
			}
			got = append(got, n)
		}
		if err := errors.Join(rows.Err(), rows.Close()); err != nil || !reflect.DeepEqual(got, []int{2, 3, 4}) {
			t.Errorf("rows %v, %v, want 2, 3 and 4", got, err)
		}
		if err := tx.QueryRowContext(ctx, `SELECT n FROM n WHERE n = 9`).Scan(new(int)); !errors.Is(err, sql.ErrNoRows) {
			t.Errorf("no row: %v, want sql.ErrNoRows", err)
		}
		var n int
		if err := outer.QueryRow(ctx, `SELECT count(*) FROM n`).Scan(&n); err != nil || n != 4 {
			t.Errorf("the transaction around it has %d rows, %v, want 4", n, err)
		}
	})
}

func TestTx_LeavesTheEndToItsOwner(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	for name, end := range map[string]func(*sql.Tx) error{"Commit": (*sql.Tx).Commit, "Rollback": (*sql.Tx).Rollback} {
		var kept *sql.Tx
		inside(t, db, func(outer pgx.Tx, tx *sql.Tx) {
			kept = tx
			if err := end(tx); !errors.Is(err, errOwned) {
				t.Errorf("%s: %v, want it refused", name, err)
			}
			if status := outer.Conn().PgConn().TxStatus(); status != 'T' {
				t.Errorf("after %s the transaction is in state %c, want T", name, status)
			}
		})
		if _, err := kept.ExecContext(t.Context(), `SELECT 1`); !errors.Is(err, sql.ErrTxDone) {
			t.Errorf("a statement after the handler: %v, want sql.ErrTxDone", err)
		}
	}
}

func BenchmarkRun(b *testing.B) {
	tx, err := testenv.Database(b).Begin(b.Context())
	if err != nil {
		b.Fatal(err)
	}
	defer func() { _ = tx.Rollback(context.Background()) }()
	b.Run("pgx", func(b *testing.B) {
		for b.Loop() {
			var n int
			if err := tx.QueryRow(b.Context(), `SELECT $1::int`, 1).Scan(&n); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("nothing", func(b *testing.B) {
		for b.Loop() {
			if err := Run(b.Context(), tx, errOwned, func(*sql.Tx) error { return nil }); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("sql", func(b *testing.B) {
		for b.Loop() {
			if err := Run(b.Context(), tx, errOwned, func(tx *sql.Tx) error {
				var n int
				return tx.QueryRowContext(b.Context(), `SELECT $1::int`, 1).Scan(&n)
			}); err != nil {
				b.Fatal(err)
			}
		}
	})
}
