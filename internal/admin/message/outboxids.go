package message

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
)

// The outbox has no index on time, but its ids are in nearly chronological order. Each partition has its own range of ids,
// and the rest of a range is skipped when the relay moves on to the next partition.
const (
	partitionBits = 24   // a partition has 1<<partitionBits ids
	partitions    = 8    // how many partitions the outbox has
	searchRadius  = 1000 // how far from an id to look for a row, because the sequence has gaps
)

const lastIDSQL = `SELECT CASE WHEN is_called THEN last_value ELSE last_value - 1 END FROM jetbox.outbox_id_seq`

const createdAfterSQL = `SELECT created_at FROM jetbox.outbox WHERE id > $1 AND id <= $1 + $2 ORDER BY id LIMIT 1`

// createdAfter returns the time of the first row after id, or zero if there is no row nearby.
func createdAfter(ctx context.Context, tx pgx.Tx, id int64) (at time.Time, err error) {
	if err = tx.QueryRow(ctx, createdAfterSQL, id, searchRadius).Scan(&at); errors.Is(err, pgx.ErrNoRows) {
		return at, nil
	}
	return at, err
}

const lastUsedSQL = `SELECT coalesce(max(id), 0) FROM jetbox.outbox WHERE id >= $1 AND id <= $2`

// lastUsedID returns the highest outbox id that is less than or equal to upto, or zero if there is none.
func lastUsedID(ctx context.Context, tx pgx.Tx, upto int64) (id int64, err error) {
	newest := upto >> partitionBits
	for p := newest; p >= max(0, newest-partitions) && id == 0 && err == nil; p-- {
		err = tx.QueryRow(ctx, lastUsedSQL, p<<partitionBits, upto).Scan(&id)
	}
	return id, err
}

// lastIDBefore returns an outbox id such that all rows with higher ids were inserted after the given time. The result
// never exceeds the argument "last", which is also returned if the time is zero.
func lastIDBefore(ctx context.Context, tx pgx.Tx, before time.Time, last int64) (int64, error) {
	if before.IsZero() {
		return last, nil
	}
	for first := int64(0); last-first > searchRadius; {
		middle := first + (last-first)/2
		at, err := createdAfter(ctx, tx, middle)
		if err == nil && at.IsZero() {
			at, err = createdAfter(ctx, tx, middle|(1<<partitionBits-1))
		}
		if err != nil {
			return 0, err
		}
		if at.Before(before) {
			first = middle
		} else {
			last = middle
		}
	}
	return last, nil
}

// oldestRow returns the time of the first row in the outbox, or the Unix epoch if the outbox is empty. The argument last is the
// highest id in the outbox.
func oldestRow(ctx context.Context, tx pgx.Tx, last int64) (time.Time, error) {
	newest := last >> partitionBits
	for p := max(0, newest-partitions+1); p <= newest; p++ {
		if at, err := createdAfter(ctx, tx, p<<partitionBits); err != nil || !at.IsZero() {
			return at, err
		}
	}
	return time.Unix(0, 0), nil
}
