package operator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/admin/audit"
	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/control"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/streams"
)

// UntilResumed is the duration of an indefinite pause. NATS requires every pause to have an end.
const UntilResumed = 10 * 365 * 24 * time.Hour

// PauseRelay stops all relays from publishing for d, or resumes them if d is zero.
func PauseRelay(ctx context.Context, db database.DB, actor string, d time.Duration) error {
	did := audit.Entry{Actor: actor, Action: pauseAction(d), Details: audit.Details(map[string]any{"what": "relay"})}
	return audit.Do(ctx, db, did, func(tx pgx.Tx) error { return control.Pause(ctx, tx, d) })
}

const setPauseSQL = `SELECT jetbox.set_pause($1, $2, $3, $4)`

// PauseConsumer stops the delivery of a consumer's messages for d, or resumes it if d is zero. The pause is recorded in
// Postgres first, so that it survives the loss of the NATS server. If NATS refuses the change, the record is reverted.
func PauseConsumer(ctx context.Context, db database.DB, js jetstream.JetStream, actor, stream, consumer string, d time.Duration) error {
	refused := func(err error) error {
		return fmt.Errorf("%s consumer %s of stream %s: %w: %w", pauseAction(d), consumer, stream, ErrBroker, err)
	}
	c, err := js.Consumer(ctx, stream, consumer)
	// A pause is still recorded if its queue is stopped or removed, or if NATS has just lost its data.
	if d == 0 && (errors.Is(err, jetstream.ErrConsumerNotFound) || errors.Is(err, jetstream.ErrStreamNotFound)) {
		paused, err := holdups.ReadPausedConsumers(ctx, db)
		if err != nil {
			return fmt.Errorf("look up the pause of consumer %s: %w", consumer, err)
		}
		if slices.ContainsFunc(paused, func(p holdups.Consumer) bool { return p.Stream == stream && p.Name == consumer }) {
			return RecordPause(ctx, db, actor, stream, consumer, 0)
		}
	}
	if err != nil {
		return refused(err)
	}
	if err := checkOwner(ctx, db, c.CachedInfo()); err != nil {
		return err
	}
	record := func(ctx context.Context, until *time.Time) (previous *time.Time, err error) {
		err = database.Transact(ctx, db, func(tx pgx.Tx) error {
			return tx.QueryRow(ctx, setPauseSQL, stream, consumer, until, streams.Filters(c.CachedInfo().Config)).Scan(&previous)
		})
		return previous, err
	}
	until := pauseEnd(d)
	previous, err := record(ctx, &until)
	if err != nil {
		return fmt.Errorf("%s consumer %s: %w", pauseAction(d), consumer, err)
	}
	if err := streams.SetPause(ctx, js, stream, consumer, until); err != nil {
		reverting, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		_, notReverted := record(reverting, previous)
		return errors.Join(refused(err), notReverted)
	}
	return errors.Join(audit.Record(ctx, db, audit.Entry{Actor: actor, Action: pauseAction(d), Consumer: &consumer}),
		pauseReplaced(ctx, db, js, c.CachedInfo(), until), pauseOnFormerStreams(ctx, db, js, c.CachedInfo(), until))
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

const formerStreamsSQL = `SELECT stream FROM jetbox.consumer WHERE name = $2 AND stream <> $1 AND stream IN (SELECT name FROM jetbox.former_stream)`

// pauseOnFormerStreams copies the pause state of c to the consumers with the same name on streams that were renamed but still exist. A
// rollback would use these consumers again.
func pauseOnFormerStreams(ctx context.Context, db database.DB, js jetstream.JetStream, c *jetstream.ConsumerInfo, until time.Time) error {
	former, err := database.Collect[struct{ Stream string }](ctx, db, "list the former streams", formerStreamsSQL, c.Stream, c.Name)
	for _, f := range former {
		old, failed := js.Consumer(ctx, f.Stream, c.Name)
		if failed == nil {
			failed = checkOwner(ctx, db, old.CachedInfo())
		}
		if failed == nil {
			failed = streams.SetPause(ctx, js, f.Stream, c.Name, until)
		}
		if failed != nil && !errors.Is(failed, jetstream.ErrConsumerNotFound) && !errors.Is(failed, jetstream.ErrStreamNotFound) && !errors.Is(failed, ErrForeign) {
			err = errors.Join(err, fmt.Errorf("update the pause on the former stream %s: %w", f.Stream, failed))
		}
	}
	return err
}

const recordPauseSQL = `SELECT jetbox.set_pause(stream, name, $3, NULL) FROM jetbox.consumer WHERE stream = $1 AND name = $2`

// RecordPause is like PauseConsumer, but only records the pause in Postgres. It is used while no embedded NATS server is
// running. The next server applies the pause when it starts.
func RecordPause(ctx context.Context, db database.DB, actor, stream, consumer string, d time.Duration) error {
	return audit.Do(ctx, db, audit.Entry{Actor: actor, Action: pauseAction(d), Consumer: &consumer}, func(tx pgx.Tx) error {
		tag, err := tx.Exec(ctx, recordPauseSQL, stream, consumer, pauseEnd(d))
		if err == nil && tag.RowsAffected() == 0 {
			return jetstream.ErrConsumerNotFound
		}
		return err
	})
}

func pauseEnd(d time.Duration) time.Time {
	if d > 0 {
		return time.Now().Add(d)
	}
	return streams.Resumed
}

func pauseAction(d time.Duration) string {
	if d > 0 {
		return audit.Pause
	}
	return audit.Resume
}

const otherPausesSQL = `
SELECT name, jetbox.pause_subjects(c) AS filters, paused_until AS until FROM jetbox.consumer c WHERE stream = $1 AND name <> $2 AND queue AND paused_until IS NOT NULL`

// pauseReplaced copies the pause state of c to the paused consumers that c has replaced, which no longer exist in NATS. Otherwise, if a
// rollback recreated such a consumer, it would be paused again even though the pause has since been lifted. A consumer that was split
// stays paused for as long as any of its successors is.
func pauseReplaced(ctx context.Context, db database.DB, js jetstream.JetStream, c *jetstream.ConsumerInfo, until time.Time) error {
	type other struct {
		Name    string
		Filters []string
		Until   time.Time
	}
	others, err := database.Collect[other](ctx, db, "list paused consumers", otherPausesSQL, c.Stream, c.Name)
	var replaced, existing []other
	for _, o := range others {
		switch found, failed := js.Consumer(ctx, c.Stream, o.Name); {
		case failed == nil:
			o.Filters = streams.Filters(found.CachedInfo().Config)
			existing = append(existing, o)
		case !errors.Is(failed, jetstream.ErrConsumerNotFound):
			return fmt.Errorf("check whether consumer %s has been replaced: %w", o.Name, failed)
		case streams.Overlap(o.Filters, streams.Filters(c.Config)):
			replaced = append(replaced, o)
		}
	}
	for _, o := range replaced {
		end := until
		for _, successor := range existing {
			if successor.Until.After(end) && streams.Overlap(o.Filters, successor.Filters) {
				end = successor.Until
			}
		}
		err = errors.Join(err, database.Transact(ctx, db, func(tx pgx.Tx) error {
			return database.Exec(ctx, tx, "update the pause of the former consumer "+o.Name, recordPauseSQL, c.Stream, o.Name, end)
		}))
	}
	return err
}
