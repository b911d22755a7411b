package migrations

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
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
		wait.Sleep(ctx, pause) // if ctx is done, the next attempt reports it
	}
}

var sessionSettings = map[string]string{
	"lock_timeout":          "5min", // how long a migrator waits for another migrator
	"check_function_bodies": "off",  // a function may use objects that a later file creates
}

// exclusively calls try in a session of its own, while no other migrator is running.
func exclusively(ctx context.Context, db *pgx.ConnConfig, try func(*pgx.Conn) (int, error)) (int, error) {
	conn, err := database.OpenSession(ctx, db, sessionSettings)
	if err != nil {
		return 0, fmt.Errorf("%w: %w", database.ErrConnect, err)
	}
	defer func() { _ = conn.Close(ctx) }() // every transaction has ended by then
	if err := database.Exec(ctx, conn, "wait for other migrations", "SELECT pg_advisory_lock("+migratorLock+")"); err != nil {
		return 0, err
	}
	defer func() { _, _ = conn.Exec(context.WithoutCancel(ctx), "SELECT pg_advisory_unlock_all()") }() // a pooler may keep the session open
	return try(conn)
}

func withHint(err error) error {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Hint != "" {
		return fmt.Errorf("%w: %s", err, e.Hint)
	}
	return err
}
