package holdups

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
)

// EnqueuedPerSecond gives w a sample in which last is the highest outbox id at the given time, and returns the enqueue
// rate that w computes.
func (w *Watcher) EnqueuedPerSecond(at time.Time, last int64) float64 {
	f := Facts{At: at, Enqueued: last}
	w.measure(&f)
	w.facts = f
	return f.EnqueuedPerSecond
}

// OldTransactions returns Facts with the open transactions that are older than age and have written to the outbox.
func OldTransactions(ctx context.Context, conn *pgx.Conn, age time.Duration) (Facts, error) {
	f := Facts{At: time.Now()}
	rows, err := conn.Query(ctx, transactionsSQL, age)
	if err != nil {
		return f, err
	}
	f.Outbox.Leader = "somebody" // otherwise a missing relay would be reported too
	return f, into(&f.Transactions)(rows)
}

// Accepting returns s as a stream that accepts subject.
func Accepting(subject string, s Stream) Stream {
	s.Subjects, s.has = []string{subject}, []string{subject}
	return s
}
