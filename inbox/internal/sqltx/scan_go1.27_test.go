//go:build go1.27

package sqltx

import (
	"database/sql"
	"reflect"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestRows_ScanIntoTheDestinationsOfPgxsOwnDriver(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	pool := stdlib.OpenDBFromPool(db)
	defer func() { _ = pool.Close() }()
	for value, dest := range map[string]any{
		`ARRAY['a', 'b,c']`: []string{}, `ARRAY[1, NULL]`: []*int{}, `NULL::int[]`: &[]int{}, `'[1,5)'::int4range`: pgtype.Range[int32]{},
		`'{"a": 1}'::jsonb`: map[string]int{}, `'{"A": 1}'::json`: struct{ A int }{}, `'0190a6c5-7b1e-7000-8000-000000000001'::uuid`: [16]byte{},
		`'\x00ff'::bytea`: []byte{}, `'2024-02-29'::date`: time.Time{}, `7`: "", `NULL::text`: sql.NullString{}, `'a'`: &sql.NullString{},
	} {
		want, got := reflect.New(reflect.TypeOf(dest)).Interface(), reflect.New(reflect.TypeOf(dest)).Interface()
		if err := pool.QueryRowContext(t.Context(), `SELECT `+value).Scan(want); err != nil {
			t.Fatalf("%s: %v", value, err)
		}
		inside(t, db, func(_ pgx.Tx, tx *sql.Tx) {
			if err := tx.QueryRowContext(t.Context(), `SELECT `+value).Scan(got); err != nil || !reflect.DeepEqual(got, want) {
				t.Errorf("%s is %#v (%v) in a handler, and %#v elsewhere", value, got, err, want)
			}
		})
	}
}
