package store

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

// wakeup is a verdict.Wakeup as jetbox.wake_jobs takes it.
type wakeup struct {
	Prefix   string  `json:"prefix"`
	Subjects string  `json:"subjects"`
	Others   string  `json:"others,omitempty"`
	Key      string  `json:"key"`
	Most     int     `json:"most"`
	Seconds  float64 `json:"seconds"`

	gate   *verdict.Gate
	source verdict.Wakeup
}

const wakeSQL = `SELECT n, woken FROM jetbox.wake_jobs($1, $2::text::json)`

// Wake carries out the wakeups that are due at the gates of handlers, in one statement, and reports whether it has woken a job.
// [verdict.Gate.Wakeups] explains forOthers.
func (s Store) Wake(ctx context.Context, db database.DB, handlers []*delivery.Handler, forOthers bool) (hasWoken bool, err error) {
	wakeups := dueWakeups(handlers, forOthers)
	if len(wakeups) == 0 {
		return false, nil
	}
	list, err := json.Marshal(wakeups)
	if err != nil {
		return false, fmt.Errorf("encode the wakeups: %w", err)
	}
	type result struct{ N, Woken int }
	var results []result
	err = database.Transact(ctx, db, func(tx pgx.Tx) (err error) {
		results, err = database.Collect[result](ctx, tx, "wake the jobs of a handler that was busy", wakeSQL, s.Consumer, string(list))
		return err
	})
	if err != nil {
		for _, w := range wakeups {
			w.gate.HasMore(w.source)
		}
		return false, err
	}
	for _, r := range results {
		if w := wakeups[r.N-1]; r.Woken == w.Most {
			w.gate.HasMore(w.source)
		}
	}
	return len(results) > 0, nil
}

func dueWakeups(handlers []*delivery.Handler, forOthers bool) (wakeups []wakeup) {
	for i, h := range handlers {
		due := h.Gate.Wakeups(forOthers)
		if len(due) == 0 {
			continue
		}
		w := wakeup{Prefix: h.Subject, Subjects: wildcard.Pattern([]string{h.Subject}), gate: h.Gate}
		if at := strings.IndexAny(h.Subject, "*>"); at >= 0 {
			w.Prefix = h.Subject[:at]
			var earlier []string // these handlers take precedence for some of the subjects
			for _, other := range handlers[:i] {
				if wildcard.Overlap([]string{other.Subject}, []string{h.Subject}) {
					earlier = append(earlier, other.Subject)
				}
			}
			if earlier != nil {
				w.Others = wildcard.Pattern(earlier)
			}
		}
		for _, w.source = range due {
			w.Key, w.Most, w.Seconds = deadletter.Text(w.source.Key), w.source.Most, time.Since(w.source.Before).Seconds()
			wakeups = append(wakeups, w)
		}
	}
	return wakeups
}
