package sqltx

import (
	"math"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgtype"
)

// These methods give sql.ColumnType the same information as pgx's own driver does. ORMs use it to scan rows into maps.

// modifierOffset is what Postgres adds to the type modifier of a variable-length type.
const modifierOffset = 4

var scanTypes = map[uint32]reflect.Type{
	pgtype.BoolOID:        reflect.TypeFor[bool](),
	pgtype.ByteaOID:       reflect.TypeFor[[]byte](),
	pgtype.Int2OID:        reflect.TypeFor[int16](),
	pgtype.Int4OID:        reflect.TypeFor[int32](),
	pgtype.Int8OID:        reflect.TypeFor[int64](),
	pgtype.Float4OID:      reflect.TypeFor[float32](),
	pgtype.Float8OID:      reflect.TypeFor[float64](),
	pgtype.NumericOID:     reflect.TypeFor[float64](),
	pgtype.DateOID:        reflect.TypeFor[time.Time](),
	pgtype.TimestampOID:   reflect.TypeFor[time.Time](),
	pgtype.TimestamptzOID: reflect.TypeFor[time.Time](),
}

func (r *rows) ColumnTypeScanType(i int) reflect.Type {
	if t, ok := scanTypes[r.FieldDescriptions()[i].DataTypeOID]; ok {
		return t
	}
	return reflect.TypeFor[string]()
}

func (r *rows) ColumnTypeDatabaseTypeName(i int) string {
	oid := r.FieldDescriptions()[i].DataTypeOID
	if t, ok := r.types.TypeForOID(oid); ok {
		return strings.ToUpper(t.Name)
	}
	return strconv.FormatUint(uint64(oid), 10)
}

func (r *rows) ColumnTypeLength(i int) (length int64, ok bool) {
	f := r.FieldDescriptions()[i]
	length, ok = map[uint32]int64{
		pgtype.TextOID: math.MaxInt64, pgtype.ByteaOID: math.MaxInt64, pgtype.VarbitOID: int64(f.TypeModifier),
		pgtype.VarcharOID: int64(f.TypeModifier - modifierOffset), pgtype.BPCharOID: int64(f.TypeModifier - modifierOffset),
	}[f.DataTypeOID]
	if ok && f.TypeModifier < 0 { // the column has no limit
		length = math.MaxInt64
	}
	return length, ok
}

func (r *rows) ColumnTypePrecisionScale(i int) (precision, scale int64, ok bool) {
	f := r.FieldDescriptions()[i]
	switch f.DataTypeOID {
	case pgtype.NumericOID:
		if f.TypeModifier >= 0 {
			modifier := uint32(f.TypeModifier - modifierOffset) // the precision is in the upper half, and the scale in the lower
			return int64(modifier >> 16), int64(uint16(modifier)), true
		}
	case pgtype.TimestampOID, pgtype.TimestamptzOID, pgtype.TimeOID, pgtype.TimetzOID, pgtype.IntervalOID:
		// The lower half has the digits of a second. All its bits are set if the column keeps the maximum, which is six.
		return 0, min(int64(uint16(f.TypeModifier)), 6), true
	}
	return 0, 0, false
}
