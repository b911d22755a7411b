//go:build go1.27

package sqltx

import (
	"database/sql"
	"database/sql/driver"
	"reflect"
	"time"
)

var _ driver.RowsColumnScanner = (*rows)(nil)

// ScanColumn lets pgx fill the destinations that database/sql cannot, such as a []string, as pgx's own driver does from Go 1.27 on.
func (r *rows) ScanColumn(scan driver.ScanContext, i int, dest any) error {
	f, raw := r.FieldDescriptions()[i], r.RawValues()[i]
	if needsPgx(reflect.TypeOf(dest)) {
		return r.types.Scan(f.DataTypeOID, f.Format, raw, dest)
	}
	value, err := r.value(f, raw)
	if err != nil {
		return err
	}
	return sql.ConvertAssign(scan, dest, value)
}

// needsPgx reports whether t points to a composite type for which database/sql has no conversion.
func needsPgx(t reflect.Type) bool {
	if t == nil || t.Implements(reflect.TypeFor[sql.Scanner]()) {
		return false
	}
	switch t.Kind() {
	case reflect.Pointer:
		return needsPgx(t.Elem())
	case reflect.Slice:
		return t.Elem().Kind() != reflect.Uint8
	case reflect.Struct:
		return !t.ConvertibleTo(reflect.TypeFor[time.Time]())
	default:
		return t.Kind() == reflect.Array || t.Kind() == reflect.Map
	}
}
