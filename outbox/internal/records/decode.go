package records

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// RowColumns is the order in which Decode expects the columns.
const RowColumns = `id, message_id, subject, key, headers, payload, payload_bytes, content_type, resend, unique_key, wait, longest_wait, turn`

// BinaryFormat asks for every column in binary format, so that payloads are passed through without parsing.
var BinaryFormat = pgx.QueryResultFormats{pgx.BinaryFormatCode}

// layout describes each of RowColumns. A size of zero means that the length varies.
var layout = [...]struct {
	size     int
	required bool
}{{8, true}, {16, true}, {0, true}, {}, {}, {}, {}, {}, {size: 1}, {}, {size: 16}, {size: 16}, {size: 16}}

// Decode builds a Row from the raw values of RowColumns. It copies them, because pgx reuses its buffer for the next
// row. It returns an error if the values are not in binary format or do not have the expected sizes: an ID of eight
// digits in text format would otherwise be misread as a different number.
func Decode(fields []pgconn.FieldDescription, v [][]byte) (Row, error) {
	if len(fields) < len(layout) || len(v) < len(layout) {
		return Row{}, fmt.Errorf("decode an outbox row: got %d columns, expected %d", min(len(fields), len(v)), len(layout))
	}
	for i, want := range layout {
		switch name := fields[i].Name; {
		case fields[i].Format != pgx.BinaryFormatCode:
			return Row{}, fmt.Errorf("decode an outbox row: column %s is in text format, expected binary: connect the relay directly to Postgres", name)
		case v[i] == nil && want.required:
			return Row{}, fmt.Errorf("decode an outbox row: column %s is NULL", name)
		case v[i] != nil && want.size > 0 && len(v[i]) != want.size:
			return Row{}, fmt.Errorf("decode an outbox row: column %s has %d bytes, expected %d", name, len(v[i]), want.size)
		}
	}
	r := Row{
		ID:          int64(binary.BigEndian.Uint64(v[0])),
		MessageID:   uuid.UUID(v[1]),
		Subject:     string(v[2]),
		Key:         string(v[3]),
		Headers:     bytes.Clone(v[4]),
		Body:        bytes.Clone(v[5]),
		Binary:      v[6] != nil,
		ContentType: string(v[7]),
		Resend:      v[8] != nil && v[8][0] == 1,
		UniqueKey:   string(v[9]),
		Wait:        interval(v[10]),
		LongestWait: interval(v[11]),
	}
	if r.Binary {
		r.Body = bytes.Clone(v[6])
	}
	if v[12] != nil {
		r.Turn = uuid.UUID(v[12]).String()
	}
	return r, nil
}

// interval counts a month as 30 days, as Postgres does when it compares intervals.
func interval(v []byte) *time.Duration {
	if v == nil {
		return nil
	}
	micros := int64(binary.BigEndian.Uint64(v))
	days := int64(int32(binary.BigEndian.Uint32(v[8:]))) + 30*int64(int32(binary.BigEndian.Uint32(v[12:])))
	return new(time.Duration(micros)*time.Microsecond + time.Duration(days)*24*time.Hour)
}
