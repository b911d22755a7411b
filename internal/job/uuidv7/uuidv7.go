// Package uuidv7 reads and writes the time that a UUIDv7 carries. The inbox keeps a message by the day of its ID.
package uuidv7

import (
	"encoding/binary"
	"time"

	"github.com/google/uuid"
)

// At returns a UUIDv7 that carries the time at and has the other bits of id.
func At(at time.Time, id uuid.UUID) uuid.UUID {
	var ms [8]byte
	binary.BigEndian.PutUint64(ms[:], uint64(at.UnixMilli()))
	copy(id[:6], ms[2:])
	id[6], id[8] = id[6]&0x0f|0x70, id[8]&0x3f|0x80
	return id
}

// Time returns the time that a UUIDv7 carries. It is false for any other ID.
func Time(id uuid.UUID) (time.Time, bool) {
	var ms [8]byte
	copy(ms[2:], id[:6])
	return time.UnixMilli(int64(binary.BigEndian.Uint64(ms[:]))).UTC(), id.Version() == 7 && id.Variant() == uuid.RFC4122
}
