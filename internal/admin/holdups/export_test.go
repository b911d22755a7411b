package holdups

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
)

// EnqueuedPerSecond is what w makes of the outbox's last id at that moment.
func (w *Watcher) EnqueuedPerSecond(at time.Time, last int64) float64 {
	f := Facts{At: at, Enqueued: last}
	w.measure(&f)
	w.facts = f
	return f.EnqueuedPerSecond
}

// OldTransactions are those of that age that have written to the outbox.
func OldTransactions(ctx context.Context, conn *pgx.Conn, age time.Duration) (Facts, error) {
	f := Facts{At: time.Now()}
	rows, err := conn.Query(ctx, transactionsSQL, age)
	if err != nil {
		return f, err
	}
	f.Outbox.Leader = "somebody" // without whom there is another hold-up
	return f, into(&f.Transactions)(rows)
}

// IsMinuteKept reports whether jetbox.flow_minute has a row for this minute.
var IsMinuteKept = isMinuteKept
