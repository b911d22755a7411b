package operator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/admin/audit"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/tables/control"
)

// UntilResumed is the duration of an indefinite pause. NATS requires every pause to have an end.
const UntilResumed = 10 * 365 * 24 * time.Hour

// ErrNeedsNATS means that there is no connection to NATS, which is needed to pause or resume a consumer that is not a worker's queue.
var ErrNeedsNATS = errors.New("no worker of this database has this consumer, so only NATS can pause it")

// PauseRelay stops all relays from publishing for d, or resumes them if d is zero.
func PauseRelay(ctx context.Context, db database.DB, actor string, d time.Duration) error {
	did := audit.Entry{Actor: actor, Action: pauseAction(d), Details: audit.Details(map[string]any{"what": "relay"})}
	return audit.Do(ctx, db, did, func(tx pgx.Tx) error { return control.Pause(ctx, tx, d) })
}

const pauseQueueSQL = `SELECT jetbox.pause_queue($1, $2, now() + $3::interval, $4)`

// PauseConsumer pauses a consumer for d, or resumes it if d is zero. The pause of a worker's queue is stored in Postgres, and any other
// consumer is paused in NATS. If js is nil, only Postgres is changed, and the error is ErrNeedsNATS if that is not enough.
func PauseConsumer(ctx context.Context, db database.DB, js jetstream.JetStream, actor, stream, consumer string, d time.Duration) error {
	var c jetstream.Consumer
	missing := ErrNeedsNATS
	if js != nil {
		if c, missing = js.Consumer(ctx, stream, consumer); missing == nil {
			if err := checkOwner(ctx, db, c.CachedInfo()); err != nil {
				return err
			}
		} else if d == 0 && !errors.Is(missing, jetstream.ErrConsumerNotFound) && !errors.Is(missing, jetstream.ErrStreamNotFound) {
			return fmt.Errorf("check whether consumer %s is paused in NATS: %w: %w", consumer, ErrBroker, missing)
		}
	}
	return audit.Do(ctx, db, audit.Entry{Actor: actor, Action: pauseAction(d), Consumer: &consumer}, func(tx pgx.Tx) error {
		var isQueue bool
		err := tx.QueryRow(ctx, pauseQueueSQL, stream, consumer, d, actor).Scan(&isQueue)
		switch {
		case err != nil:
			return fmt.Errorf("%s consumer %s: %w", pauseAction(d), consumer, err)
		case missing != nil && !isQueue:
			err = missing
		case missing != nil:
		case d > 0 && (!isQueue || c.CachedInfo().Paused):
			_, err = js.PauseConsumer(ctx, stream, consumer, time.Now().Add(d))
		case d == 0 && c.CachedInfo().Paused:
			_, err = js.ResumeConsumer(ctx, stream, consumer)
		}
		if err != nil {
			return fmt.Errorf("%s consumer %s of stream %s: %w: %w", pauseAction(d), consumer, stream, ErrBroker, err)
		}
		return nil
	})
}

const ownerSQL = `SELECT installation, place, jetbox.original() FROM jetbox.owner()`

// checkOwner returns ErrForeign if c belongs to another database. If db is a copy, its original counts as another database.
func checkOwner(ctx context.Context, db database.DB, c *jetstream.ConsumerInfo) error {
	var owner streams.Owner
	var copied streams.Copy
	if err := db.QueryRow(ctx, ownerSQL).Scan(&owner.Installation, &owner.Place, &copied.Original); err != nil {
		return fmt.Errorf("read the database's identity: %w", err)
	}
	if other := owner.Other(c.Config.Metadata); other != "" {
		return fmt.Errorf("%w (%s): connect to that database, or correct NATS_URL", ErrForeign, other)
	}
	if copied.IsOriginals(c.Config.Metadata) {
		return fmt.Errorf("%w: %w", ErrForeign, copied.Err())
	}
	return nil
}

func pauseAction(d time.Duration) string {
	if d > 0 {
		return audit.Pause
	}
	return audit.Resume
}
