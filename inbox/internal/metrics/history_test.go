package metrics_test

import (
	"context"
	"log/slog"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/metrics"
	"github.com/jetboxhq/jetbox/internal/database"
)

// unavailable counts the transactions that are begun on it, and fails them.
type unavailable struct {
	database.DB
	begun int
}

func (u *unavailable) Begin(context.Context) (pgx.Tx, error) {
	u.begun++
	return nil, context.DeadlineExceeded
}

func TestHistory_WritesOnceForManyJobsAndNeverWhileIdle(t *testing.T) {
	t.Parallel()
	stopped, stop := context.WithCancel(t.Context())
	stop()
	for jobs, want := range map[int]int{0: 0, 1000: 1} {
		var h metrics.History
		var db unavailable
		for range jobs {
			h.Count([]*delivery.Delivery{{Outcome: delivery.Outcome{Kind: delivery.Succeeded}}})
		}
		h.Run(stopped, &db, slog.New(slog.DiscardHandler))
		if db.begun != want {
			t.Errorf("%d transactions for %d jobs, want %d", db.begun, jobs, want)
		}
	}
}
