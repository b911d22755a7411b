package migrations

import (
	"context"
	"fmt"

	"github.com/jetboxhq/jetbox/internal/database"
)

// latestRelease is the schema version of the latest release. Only daemons of that release can keep running during an
// upgrade.
const latestRelease = 361

// daemonsSQL finds the sessions of daemons. It ignores sessions that are less than two seconds old, because a daemon of
// this version connects briefly to check the schema before it exits. A "jetbox up" process is found through the
// sessions of its relay.
const daemonsSQL = `
SELECT coalesce(string_agg(DISTINCT application_name, ', '), '') FROM pg_stat_activity
WHERE datname = current_database() AND application_name ~ '^jetbox (relay|worker|api)' AND backend_start < now() - interval '2 seconds'`

// refuseOldDaemons returns an error if any daemon is connected to db. It is called if the schema of db is older than
// that of the latest release.
func refuseOldDaemons(ctx context.Context, db database.DB) error {
	var daemons string
	if err := db.QueryRow(ctx, daemonsSQL).Scan(&daemons); err != nil {
		return fmt.Errorf("check for running daemons: %w", err)
	}
	if daemons == "" {
		return nil
	}
	return fmt.Errorf("%w: nothing was migrated, because daemons of an older release are running (%s), and they cannot work with the new schema. "+
		"Stop them and migrate again; the application can keep enqueuing jobs in the meantime", ErrVersion, daemons)
}
