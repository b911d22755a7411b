package operator

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/admin/audit"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

const forgetServerSQL = `UPDATE jetbox.relay_lease SET nats_server = ''`

// RecreateStreams confirms that NATS has lost the files of the declared streams, so that the relay creates them on disk.
// It deletes their in-memory stand-ins, and never touches any other stream. It returns the names of the streams that were
// stand-ins or missing.
func RecreateStreams(ctx context.Context, db database.DB, js jetstream.JetStream, actor string, declared []jetstream.StreamConfig) ([]string, error) {
	var standIns, missing []string
	for _, want := range declared {
		switch s, err := js.Stream(ctx, want.Name); {
		case errors.Is(err, jetstream.ErrStreamNotFound):
			missing = append(missing, want.Name)
		case err != nil:
			return nil, fmt.Errorf("%w: look up stream %s: %w", ErrBroker, want.Name, err)
		case !streams.StandsIn(s.CachedInfo().Config).IsZero():
			standIns = append(standIns, want.Name)
		}
	}
	names := slices.Concat(standIns, missing)
	if len(names) == 0 {
		return nil, nil
	}
	did := audit.Entry{Actor: actor, Action: audit.RecreateStreams, Details: audit.Details(map[string]any{"streams": names})}
	err := audit.Do(ctx, db, did, func(tx pgx.Tx) error {
		for _, name := range standIns {
			if err := js.DeleteStream(ctx, name); err != nil && !errors.Is(err, jetstream.ErrStreamNotFound) {
				return fmt.Errorf("%w: delete the in-memory stream %s: %w; use the NATS user that creates the streams", ErrBroker, name, err)
			}
		}
		if len(missing) == 0 {
			return nil
		}
		// Forget which server had the streams. Otherwise the relay, which has not accepted the current server yet, would try to
		// create in-memory stand-ins on it.
		return database.Exec(ctx, tx, "clear the record of which server had the streams", forgetServerSQL)
	})
	return names, err
}

const forgetOriginalSQL = `DELETE FROM jetbox.copy`

// TakeOverStreams confirms that this database replaces the database that it was copied from, so that its daemons may use the
// original's streams. It returns false if the database is not known to be a copy.
func TakeOverStreams(ctx context.Context, db database.DB, actor string) (wasCopy bool, err error) {
	var original string
	if err := db.QueryRow(ctx, `SELECT jetbox.original()`).Scan(&original); err != nil {
		return false, fmt.Errorf("check whether the database is a copy: %w", err)
	}
	if original == "" {
		return false, nil
	}
	did := audit.Entry{Actor: actor, Action: audit.TakeOverStreams, Details: audit.Details(map[string]any{"original": original})}
	return true, audit.Do(ctx, db, did, func(tx pgx.Tx) error {
		return database.Exec(ctx, tx, "clear the record of the original", forgetOriginalSQL)
	})
}
