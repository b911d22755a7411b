package sqltx

import (
	"cmp"
	"database/sql/driver"
	"fmt"
	"io"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
)

// resultFormats lists the types that are not returned as a string. It requests the binary format where the text format depends
// on settings such as DateStyle, extra_float_digits and bytea_output.
var resultFormats = func() pgx.QueryResultFormatsByOID {
	formats := pgx.QueryResultFormatsByOID{pgtype.JSONOID: pgx.TextFormatCode, pgtype.JSONBOID: pgx.TextFormatCode, pgtype.XMLOID: pgx.TextFormatCode}
	for _, oid := range []uint32{
		pgtype.BoolOID, pgtype.Int2OID, pgtype.Int4OID, pgtype.Int8OID, pgtype.OIDOID, pgtype.XIDOID, pgtype.CIDOID,
		pgtype.Float4OID, pgtype.Float8OID, pgtype.DateOID, pgtype.TimestampOID, pgtype.TimestamptzOID, pgtype.ByteaOID,
	} {
		formats[oid] = pgx.BinaryFormatCode
	}
	return formats
}()

// rows is the result of a query. The first row may already have been read.
type rows struct {
	pgx.Rows
	types       *pgtype.Map
	ahead, more bool
}

func (r *rows) Columns() []string {
	fields := r.FieldDescriptions()
	names := make([]string, len(fields))
	for i, f := range fields {
		names[i] = f.Name
	}
	return names
}

func (r *rows) Close() error {
	r.Rows.Close()
	return r.Err()
}

// NextRow advances to the next row, or returns io.EOF.
func (r *rows) NextRow() error {
	if !r.ahead {
		r.more = r.Rows.Next()
	}
	r.ahead = false
	if !r.more {
		return cmp.Or(r.Err(), io.EOF)
	}
	return nil
}

func (r *rows) Next(dest []driver.Value) error {
	if err := r.NextRow(); err != nil {
		return err
	}
	for i, raw := range r.RawValues() {
		var err error
		if dest[i], err = r.value(r.FieldDescriptions()[i], raw); err != nil {
			return fmt.Errorf("column %d: %w", i+1, err)
		}
	}
	return nil
}

// value decodes a column as pgx's own driver does, so that a query returns the same values inside and outside a
// handler.
func (r *rows) value(f pgconn.FieldDescription, raw []byte) (driver.Value, error) {
	if raw == nil {
		return nil, nil
	}
	_, decoded := resultFormats[f.DataTypeOID]
	if t, known := r.types.TypeForOID(f.DataTypeOID); known && decoded {
		return t.Codec.DecodeDatabaseSQLValue(r.types, f.DataTypeOID, f.Format, raw)
	}
	return string(raw), nil
}
