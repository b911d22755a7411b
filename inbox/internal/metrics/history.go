package metrics

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/tables/history"
	"github.com/jetboxhq/jetbox/internal/wait"
)

const (
	writeEvery = 15 * time.Second
	lastWrite  = 2 * time.Second // how long a shutdown waits for the last write
)

// History counts outcomes in memory, and adds them to jetbox.history at intervals. The zero value is ready to use.
type History struct {
	mu     sync.Mutex
	counts map[period]*history.Counts

	expiries history.Expiries
}

type period struct {
	minute  time.Time
	handler string
}

// Count counts the committed outcomes of ds.
func (h *History) Count(ds []*delivery.Delivery) {
	minute := time.Now().Truncate(time.Minute)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.counts == nil {
		h.counts = map[period]*history.Counts{}
	}
	for _, d := range ds {
		if d.Outcome.Kind == delivery.Expired {
			h.expiries.Add(d.Subject(), 1)
		}
		for _, handler := range slices.Compact([]string{history.All, d.Handler.Label()}) {
			p := period{minute, handler}
			if h.counts[p] == nil {
				h.counts[p] = &history.Counts{At: minute, Handler: handler}
			}
			count(h.counts[p], d)
		}
	}
}

func count(c *history.Counts, d *delivery.Delivery) {
	switch d.Outcome.Kind {
	case delivery.Succeeded, delivery.Declined:
		c.Done++
	case delivery.Dead:
		c.Dead++
	case delivery.Expired:
		c.Expired++
	}
	if d.Began.IsZero() || d.TooLate { // the handler was not called, for example because its gate is closed
		return
	}
	if d.Failure != nil && d.Outcome.Kind != delivery.Snoozed {
		c.Failed++
	}
	c.Ran.Observe(d.Took)
	if due := d.DueAt(); !due.IsZero() && !d.HasFailedBefore() && !d.WasSnoozed {
		c.Waited.Observe(d.Began.Sub(due))
	}
}

// Run writes the counts until ctx is done, and then once more. It sends no statement if nothing has been counted. It also
// logs the number of expired jobs of each subject.
func (h *History) Run(ctx context.Context, db database.DB, log *slog.Logger) {
	writing, cancel := wait.Drain(ctx, lastWrite) // interrupting a write would leave it unknown whether it has committed
	defer cancel()
	var unwritten []*history.Counts
	for running := true; running; {
		running = wait.Sleep(ctx, writeEvery)
		h.expiries.Log(ctx, log)
		h.mu.Lock()
		unwritten, h.counts = slices.AppendSeq(unwritten, maps.Values(h.counts)), nil
		h.mu.Unlock()
		if len(unwritten) == 0 {
			continue
		}
		if err := history.Record(writing, db, unwritten); err != nil {
			log.LogAttrs(ctx, slog.LevelWarn, "could not write the counts for jetbox stats; retrying for an hour, or until the worker stops", slog.Any("error", err))
			unwritten = slices.DeleteFunc(unwritten, func(c *history.Counts) bool { return time.Since(c.At) > time.Hour })
			continue
		}
		unwritten = nil
	}
}
