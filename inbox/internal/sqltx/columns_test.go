package sqltx

import (
	"database/sql"
	"errors"
	"reflect"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestRows_MatchPgxsOwnDriverWhateverTheOutputSettings(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	pool := stdlib.OpenDBFromPool(db)
	defer func() { _ = pool.Close() }()
	read := func(tx *sql.Tx) (types []*sql.ColumnType, values []any) {
		if _, err := tx.ExecContext(t.Context(), `SET LOCAL datestyle = 'SQL, DMY'; SET LOCAL extra_float_digits = 0; SET LOCAL bytea_output = escape`); err != nil {
			t.Fatal(err)
		}
		rows, err := tx.QueryContext(t.Context(), `SELECT timestamptz '2026-03-04 05:06:07+00', timestamp '2026-03-04 05:06', date '2026-03-04',
			0.1::float8 + 0.2::float8, 0.1::float4, '\x00ff41'::bytea, 1::int2, 1.5::numeric(7, 2), 2::numeric, 'a'::varchar(9), 'b'::text, true, '0/1'::pg_lsn,
			'c'::varchar, 'd'::bpchar, '1'::varbit, '1'::varbit(3), '2026-03-04'::timestamp(2), '05:06'::time, '05:06+00'::timetz(0),
			'1 day'::interval, '1 day'::interval day, '1 s'::interval second(3)`)
		if err != nil {
			t.Fatal(err)
		}
		types, err = rows.ColumnTypes()
		for range types {
			values = append(values, new(any))
		}
		rows.Next()
		if err := errors.Join(err, rows.Scan(values...), rows.Close()); err != nil {
			t.Fatal(err)
		}
		return types, values
	}
	theirs, err := pool.BeginTx(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = theirs.Rollback() }()
	wantTypes, wantValues := read(theirs)
	inside(t, db, func(_ pgx.Tx, tx *sql.Tx) {
		types, values := read(tx)
		for i := range types {
			if !reflect.DeepEqual(types[i], wantTypes[i]) || !reflect.DeepEqual(values[i], wantValues[i]) {
				t.Errorf("column %d is %+v with %#v in a handler, and %+v with %#v elsewhere",
					i+1, *types[i], *values[i].(*any), *wantTypes[i], *wantValues[i].(*any))
			}
		}
	})
}
