package holdups

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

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
	if f.hasOpenAnswer() || !slices.ContainsFunc(f.Consumers(), f.isStuck) {
		return nil
	}
	found, err := database.Collect[Transaction](ctx, conn, "find uncommitted answers", answeringSQL)
	f.Transactions = append(f.Transactions, found...)
	return err
}

func (f Facts) hasOpenAnswer() bool {
	return slices.ContainsFunc(f.Transactions, func(t Transaction) bool { return t.Table == "awaited" })
}
