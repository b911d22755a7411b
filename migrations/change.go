package migrations

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/internal/database"
)

// While a migration waits for the lock of a table, each INSERT into that table waits
// behind it. So a try is short. Later tries are longer, for tables that are always in
// use. The last is still shorter than Postgres' deadlock_timeout of a second, after which
// Postgres could end an application's transaction instead of ours.
const (
	firstTry = 50 * time.Millisecond
	lastTry  = 16 * firstTry
	pause    = time.Second // the INSERTs go on
	patience = time.Minute
)

const deadlockDetected = "40P01"

// change calls try, again and again while another transaction uses a table. It returns how
// many files were applied. try waits for each lock no longer than it is told.
func change(ctx context.Context, try func(timeout time.Duration) (int, error)) (int, error) {
	began, changed := time.Now(), 0
	for timeout := firstTry; ; timeout = min(2*timeout, lastTry) {
		n, err := try(timeout)
		changed += n
		switch {
		case err == nil:
			return changed, nil
		case !database.IsLockTimeout(err) && database.Code(err) != deadlockDetected || ctx.Err() != nil:
			return changed, fmt.Errorf("migrations: %w", isTaken(withHint(err)))
		case time.Since(began) > patience:
			return changed, fmt.Errorf("migrations: timed out because other transactions are holding a table lock: end the transactions that jetbox doctor "+
				"lists, or stop the workers, and migrate again: %w", err)
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done(): // the next try says so
		}
	}
}

func withHint(err error) error {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Hint != "" {
		return fmt.Errorf("%w: %s", err, e.Hint)
	}
	return err
}
