// Package partitions keeps the outbox and its ledger small, and the index on the outbox's ids up to date. The outbox
// has eight partitions, its children, which are filled in turn. One filling of a child is a lap.
package partitions

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

const (
	lapBits  = 24 // of the ids of a lap
	children = 8
)

// Lap tells how many laps there were before that of id.
func Lap(id int64) int64 { return id >> lapBits }

// Child is the number of the partition that has the row id.
func Child(id int64) int64 { return Lap(id) % children }

// FirstInRing returns the lowest id of the last eight cycles, given the newest id. Rows with a lower id are stragglers,
// or belong to a partition that could not be truncated in time.
func FirstInRing(newest int64) int64 { return max(0, Lap(newest)-children+1) << lapBits }

// LastID is the highest id of a lap.
func LastID(lap int64) int64 { return (lap+1)<<lapBits - 1 }

const newestIDSQL = `SELECT last_value FROM jetbox.outbox_id_seq`

// NewestID returns the newest id that was drawn. No row that one can see has a higher one.
func NewestID(ctx context.Context, conn *pgx.Conn) (id int64, err error) {
	if err := conn.QueryRow(ctx, newestIDSQL).Scan(&id); err != nil {
		return 0, fmt.Errorf("find the newest id: %w", err)
	}
	return id, nil
}

// StreamsSQL begins a query with the streams that the ledger knows. It finds them by the primary key.
const StreamsSQL = `
WITH RECURSIVE streams AS (
	SELECT min(stream) AS stream FROM jetbox.relay_batch
	UNION ALL
	SELECT (SELECT min(b.stream) FROM jetbox.relay_batch b WHERE b.stream > s.stream) FROM streams s WHERE s.stream IS NOT NULL
)`

// Coverage makes the BRIN of the ring cover what was inserted, which no INSERT does. Each chunk of a walk and each
// look-up of one message reads all that it does not cover.
type Coverage struct{ lap, block int64 } // to go on with

// CoverEvery is after how many rows more is to be covered. Until then a look-up reads some five megabytes too many.
const CoverEvery = 20_000

const summarizeSQL = `SELECT jetbox.summarize_outbox($1, $2)`

// Extend covers more. It returns whether there may be more still.
func (c *Coverage) Extend(ctx context.Context, conn *pgx.Conn) (more bool, err error) {
	last, err := NewestID(ctx, conn)
	if err != nil {
		return false, err
	}
	live := Lap(last)
	if oldest := max(0, live-children+1); c.lap < oldest || c.lap > live {
		*c = Coverage{lap: oldest}
	}
	var to int64
	err = conn.QueryRow(ctx, summarizeSQL, c.lap%children, c.block).Scan(&to)
	switch {
	case database.IsLockTimeout(err):
		return false, nil // by a vacuum: next time
	case err != nil:
		return false, fmt.Errorf("summarize child %d: %w", c.lap%children, err)
	}
	more, c.block = to > c.block, to
	if !more && c.lap < live {
		more, *c = true, Coverage{lap: c.lap + 1}
	}
	return more, nil
}
