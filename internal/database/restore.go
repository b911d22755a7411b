package database

import (
	"context"
	"errors"
	"fmt"
)

// restoringSQL is true while a dump is being restored, because a restore creates the triggers after the rows and the keys.
const restoringSQL = `
SELECT EXISTS (SELECT FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
	WHERE n.nspname = 'jetbox' AND c.relname = 'relay_lease' AND NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = c.oid))`

// CheckRestored returns an error while a dump is being restored. A row that is written during a restore can conflict with a
// restored row.
func CheckRestored(ctx context.Context, db DB) error {
	var restoring bool
	if err := db.QueryRow(ctx, restoringSQL).Scan(&restoring); err != nil && !IsForbidden(err) { // a role that may not read the catalog cannot tell
		return fmt.Errorf("check that the schema is complete: %w", err)
	}
	if restoring {
		return errors.New("jetbox's schema has no triggers yet, so this process is waiting for a restore to finish. If no restore is running, restore the dump again")
	}
	return nil
}
