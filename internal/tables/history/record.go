// Package history writes and reads the table jetbox.history, which records what each handler did over the last 30 days.
package history

import (
	"context"
	"encoding/json"
	"math/bits"
	"time"

	"github.com/jetboxhq/jetbox/internal/database"
)

// All stands for all jobs together, in place of a handler. It includes the jobs that have no handler.
const All = ""

// Counts is what one process has observed of a handler in one minute.
type Counts struct {
	At      time.Time `json:"at"`
	Handler string    `json:"handler"`
	Done    int64     `json:"done"`
	Failed  int64     `json:"failed"`
	Dead    int64     `json:"dead"`
	Expired int64     `json:"expired"`
	Backlog int64     `json:"backlog"`
	Waited  Histogram `json:"waited"`
	Ran     Histogram `json:"ran"`
}

// Histogram counts durations. Its first bucket ends at 1 ms, and each further bucket ends at twice the previous limit.
type Histogram []int64

// Observe counts d. A negative duration, which clock skew can cause, counts as zero.
func (h *Histogram) Observe(d time.Duration) {
	i := bits.Len64(uint64(max(0, d.Milliseconds())))
	for len(*h) <= i {
		*h = append(*h, 0)
	}
	(*h)[i]++
}

// Record adds counts to the history.
func Record(ctx context.Context, db database.DB, counts []*Counts) error {
	text, err := json.Marshal(counts)
	if err != nil {
		return err
	}
	return database.ExecTx(ctx, db, "record the history", `SELECT jetbox.record_history($1::text::jsonb)`, string(text))
}
