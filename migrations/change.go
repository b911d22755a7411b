package migrations

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/internal/database"
)

// A step takes its table locks in advance (see lockTablesSQL). If it has to wait for any other lock, it fails immediately, and
// is retried.
const (
	pause    = 250 * time.Millisecond
	patience = time.Minute
)

const deadlockDetected = "40P01"

// change calls try, and calls it again if it fails because of a lock. It returns how many files were applied.
func change(ctx context.Context, try func() (int, error)) (int, error) {
	began, changed := time.Now(), 0
	for {
		n, err := try()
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
