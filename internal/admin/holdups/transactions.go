package holdups

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/words"
)

// uncommitted maps a table to the effect of an open transaction that has written to it.
var uncommitted = map[string]string{
	"outbox":    "The jobs that it wrote to the outbox are not published until it commits.",
	"scheduled": "It has added or cancelled scheduled jobs, which cannot start until the transaction ends.",
	"repeat":    "It has written to jetbox.repeat. If it has changed a schedule, that schedule does not run until the transaction ends.",
	"awaited":   "It has called jetbox.answer, so the job cannot finish until the transaction ends. If the job has started, it occupies one of the worker's call slots meanwhile.",
	"subject":   "It has written to jetbox.subject. If it has changed a rule, the jobs under that rule wait until the transaction ends.",
}

func (f Facts) transactions() (list []Holdup) {
	for _, t := range f.Transactions {
		list = append(list, Holdup{
			Level: Slow, Check: OldTransaction, What: "A transaction of " + t.Owner + choose(t.Age == 0, " is still open.", " has been open for "+words.Span(t.Age)+"."),
			Why: uncommitted[t.Table], Next: "Commit it, or abort it with", Command: t.End,
		})
	}
	return list
}

// answeringSQL finds the application's oldest open transaction that has answered a job.
const answeringSQL = `
SELECT 'awaited' AS table, 'role ' || a.usename AS owner, coalesce(clock_timestamp() - a.xact_start, '0') AS age, 'SELECT pg_terminate_backend(' || pid || ')' AS end
FROM pg_locks l JOIN pg_stat_activity a USING (pid)
WHERE l.relation = 'jetbox.awaited'::regclass AND l.mode = 'RowExclusiveLock' AND a.datname = current_database() AND a.application_name NOT LIKE 'jetbox%'
	AND a.usename IS NOT NULL AND coalesce(a.xact_start < clock_timestamp() - interval '2 seconds', true)
ORDER BY age(a.backend_xid) DESC LIMIT 1`

// readAnswering looks for an uncommitted answer if a worker seems to be stuck, because a worker does not start a job with such an answer.
// The check is skipped otherwise, because reading pg_locks briefly blocks all sessions.
func (f *Facts) readAnswering(ctx context.Context, conn *pgx.Conn) error {
	if slices.ContainsFunc(f.Transactions, func(t Transaction) bool { return t.Table == "awaited" }) || !slices.ContainsFunc(f.Consumers(), f.isIdle) {
		return nil
	}
	found, err := database.Collect[Transaction](ctx, conn, "find uncommitted answers", answeringSQL)
	f.Transactions = append(f.Transactions, found...)
	return err
}
