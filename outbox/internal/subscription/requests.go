package subscription

import (
	"context"
	"fmt"
	"slices"

	"github.com/jetboxhq/jetbox/internal/job/wildcard"
)

// During a deployment that adds a subject to a subscription, the leader may still have the old configuration, and an event that it
// skips is never imported. A standby therefore requests its own subjects, and the leader imports them while that standby is connected.

// RequestSQL asks the leader to import the subjects $2 from the stream $1. The request lasts until the caller's session ends.
const RequestSQL = `
WITH locked AS MATERIALIZED (SELECT s, pg_advisory_lock_shared(hashtext('jetbox.subscription ' || $1), hashtext(s)) FROM unnest($2::text[]) s)
UPDATE jetbox.subscription SET requested = ARRAY (SELECT unnest(requested) UNION SELECT s FROM locked) WHERE stream = $1`

const requestedSQL = `
SELECT ARRAY (SELECT s FROM unnest((SELECT requested FROM jetbox.subscription WHERE stream = $1)) s
	WHERE NOT pg_try_advisory_xact_lock(hashtext('jetbox.subscription ' || $1), hashtext(s)) ORDER BY s)`

var errRequested = fmt.Errorf("%w: a process that subscribes to different subjects has started or stopped", ErrInterrupted)

// wanted returns the configured subjects, followed by any additional subjects that standbys have requested.
func (im *Importer) wanted(ctx context.Context) ([]string, error) {
	var requested []string
	if err := im.Conn.QueryRow(ctx, requestedSQL, im.Stream).Scan(&requested); err != nil {
		return nil, fmt.Errorf("read the subjects of the standby relays: %w", err)
	}
	requested = slices.DeleteFunc(requested, func(s string) bool { return wildcard.AnyCovers(im.Subjects, s) })
	return append(slices.Clip(im.Subjects), requested...), nil
}

// checkRequests returns errRequested if the subjects to import have changed since Run started.
func (im *Importer) checkRequests(ctx context.Context) error {
	wanted, err := im.wanted(ctx)
	if err == nil && !slices.Equal(wanted, im.imports) {
		return errRequested
	}
	return err
}
