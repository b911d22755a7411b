// Package operator is what people do to messages, whichever door they come through: cancel one, run it now, send a dead
// letter out again or discard it, pause the relay, a consumer or a schedule.
//
// Each change is one transaction with its line in the audit. Doing a thing twice does it once. What a handler has
// already done outside of Postgres no operator takes back.
package operator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/admin/audit"
	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/outbox"
)

// Why something is not done.
var (
	ErrBroker   = errors.New("the broker refused or did not answer")
	ErrGone     = errors.New("operator: the outbox no longer holds the message")
	ErrNoRepeat = errors.New("operator: there is no schedule of this name")
	ErrFromFile = errors.New("operator: the schedule stands in jetbox.yaml: remove it there, or pause it")
)

// StateError reports a message that is not in a state for what was asked.
type StateError struct{ Status message.Status }

func (e *StateError) Error() string { return "operator: message is " + e.Status.Status }

// Cancel ends a message for all consumers that have not processed it: a scheduled one is removed, any other is skipped.
// It returns a StateError for one that is done or dead for all, or unknown; one that is cancelled stays so. It concerns every
// consumer that has an inbox in this database, and consumers, whose workers may not have started yet.
func Cancel(ctx context.Context, db database.DB, actor string, id uuid.UUID, consumers ...string) error {
	s, err := message.ReadStatus(ctx, db, id)
	if err != nil {
		return err
	}
	id = s.ID // another one where RunNow has given the message a new one
	if err := database.Exec(ctx, db, "operator: stop", stopSQL, id); err != nil {
		return err
	}
	err = database.Transact(ctx, db, func(tx pgx.Tx) error {
		err := cancelScheduled(ctx, tx, actor, id)
		if !errors.Is(err, outbox.ErrNotScheduled) {
			return err
		}
		if err := cancelSent(ctx, tx, id, consumers); err != nil {
			return err
		}
		return audit.Record(ctx, tx, audit.Entry{Actor: actor, Action: audit.Cancel, MessageID: &id})
	})
	if errors.Is(err, inbox.ErrSettled) { // at this moment, by a worker or another person
		if s, err = message.ReadStatus(ctx, db, id); err == nil {
			err = &StateError{s}
		}
	}
	if e, ok := errors.AsType[*StateError](err); ok && e.Status.Status == message.Cancelled {
		return nil
	}
	return err
}

// stopSQL has consumers roll back that ask jetbox.progress whether to go on: until then they keep the message's place
// in the inbox. It passes by a row that a transaction has locked, because that transaction sees the inbox later.
const stopSQL = `
UPDATE jetbox.running SET stop = true WHERE (message_id, consumer) IN (
	SELECT message_id, consumer FROM jetbox.running WHERE message_id = $1 FOR UPDATE SKIP LOCKED)`

// CancelScheduled ends a message that waits for its time, and no other.
func CancelScheduled(ctx context.Context, db database.DB, actor string, id uuid.UUID) error {
	return database.Transact(ctx, db, func(tx pgx.Tx) error { return cancelScheduled(ctx, tx, actor, id) })
}

// cancelScheduled says in the audit that nothing stands in the inbox for id: it may
// be enqueued again, and is then what becomes of it.
func cancelScheduled(ctx context.Context, tx pgx.Tx, actor string, id uuid.UUID) error {
	if err := outbox.CancelScheduled(ctx, tx, id); err != nil {
		return err
	}
	return audit.Record(ctx, tx, audit.Entry{Actor: actor, Action: audit.Cancel, MessageID: &id, Details: audit.Details(map[string]any{"scheduled": true})})
}

// openSQL returns the consumers for which a message has not ended: of those with an inbox in this database and of a list. If
// it has ended for one, only other services that get its subject count.
const openSQL = `
SELECT jetbox.open_for($1, CASE WHEN $2 THEN ARRAY (SELECT consumer FROM jetbox.readers($3))
	ELSE ARRAY (SELECT name FROM jetbox.consumer UNION SELECT unnest($4::text[])) END)`

func cancelSent(ctx context.Context, tx pgx.Tx, id uuid.UUID, consumers []string) error {
	s, err := message.ReadStatus(ctx, tx, id)
	if err != nil {
		return err
	}
	if s.Subject == nil || s.Status == message.Scheduled {
		return &StateError{s}
	}
	if err := tx.QueryRow(ctx, openSQL, id, s.Ended(), *s.Subject, consumers).Scan(&consumers); err != nil {
		return fmt.Errorf("operator: list consumers: %w", err)
	}
	if len(consumers) == 0 {
		return &StateError{s}
	}
	if err := inbox.Cancel(ctx, tx, id, *s.Subject, consumers...); err != nil || s.WaitsFor == nil || s.Status != message.Queued {
		return err
	}
	// It gets its turn, and the worker skips it. Until its time it would hold up its key.
	return database.Exec(ctx, tx, "operator: end the wait of what is cancelled", sendAgainSQL, id)
}

// UntilResumed is a pause that somebody has to end. NATS wants a time.
const UntilResumed = 10 * 365 * 24 * time.Hour

// PauseRelay keeps every relay from publishing for d; zero lets them go on.
func PauseRelay(ctx context.Context, db database.DB, actor string, d time.Duration) error {
	did := audit.Entry{Actor: actor, Action: pauseAction(d), Details: audit.Details(map[string]any{"what": "relay"})}
	return audit.Do(ctx, db, did, func(tx pgx.Tx) error { return outbox.Pause(ctx, tx, d) })
}

const setPauseSQL = `SELECT jetbox.set_pause($1, $2, $3, $4)`

// PauseConsumer stops the delivery of a consumer's messages for d, or resumes it if d is zero. The pause is recorded in
// Postgres first, so that it survives the loss of the NATS server. If NATS refuses the change, the record is reverted.
func PauseConsumer(ctx context.Context, db database.DB, js jetstream.JetStream, actor, stream, consumer string, d time.Duration) error {
	refused := func(err error) error {
		return fmt.Errorf("%s consumer %s of stream %s: %w: %w", pauseAction(d), consumer, stream, ErrBroker, err)
	}
	c, err := js.Consumer(ctx, stream, consumer)
	if err != nil {
		return refused(err)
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
	return audit.Record(ctx, db, audit.Entry{Actor: actor, Action: pauseAction(d), Consumer: &consumer})
}

const recordPauseSQL = `SELECT jetbox.set_pause(stream, name, $3, NULL) FROM jetbox.consumer WHERE stream = $1 AND name = $2`

// RecordPause is PauseConsumer for an embedded NATS server that is not running. The next server applies the pause when it starts.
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

// runScheduledSQL gives an ID of today to a message of more than a week ahead: the
// inbox has no place yet for the day that its own carries.
const runScheduledSQL = `
WITH due AS (
	UPDATE jetbox.scheduled SET run_at = clock_timestamp(),
		message_id = CASE WHEN run_at > now() + interval '7 days' THEN jetbox.uuidv7() ELSE message_id END
	WHERE message_id = $1 RETURNING message_id)
SELECT message_id FROM due, jetbox.move_payload($1, message_id) -- of a payload that is too large for NATS`

// RunNow has a scheduled message go out now. It returns the ID under which the message goes: another one where its own
// is of a day that the inbox does not have yet. The status of the old one is then that of the new one.
func RunNow(ctx context.Context, db database.DB, actor string, id uuid.UUID) (now uuid.UUID, err error) {
	err = database.Transact(ctx, db, func(tx pgx.Tx) error {
		if err := tx.QueryRow(ctx, runScheduledSQL, id).Scan(&now); err != nil {
			return err
		}
		did := []audit.Entry{{Actor: actor, Action: audit.RunNow, MessageID: &now}}
		if now != id {
			did = append(did, audit.Entry{Actor: actor, Action: audit.RunNow, MessageID: &id, Details: audit.Details(map[string]any{"runs_as": now})})
		}
		return audit.Record(ctx, tx, did...)
	})
	if errors.Is(err, pgx.ErrNoRows) {
		s, statusErr := message.ReadStatus(ctx, db, id)
		return id, errors.Join(statusErr, &StateError{s})
	}
	return now, err
}

const sendAgainSQL = `SELECT jetbox.send_again($1)`

// TryNow gives a message that waits for another attempt or turn one at once. The broker also delivers it at the time
// that was due, and the inbox absorbs that if it is done by then.
func TryNow(ctx context.Context, db database.DB, actor string, id uuid.UUID) error {
	return audit.Do(ctx, db, audit.Entry{Actor: actor, Action: audit.TryNow, MessageID: &id}, func(tx pgx.Tx) error {
		s, err := message.ReadStatus(ctx, tx, id)
		if err != nil {
			return err
		}
		if !s.CanTry() {
			return &StateError{s}
		}
		var there bool
		if err := tx.QueryRow(ctx, sendAgainSQL, id).Scan(&there); err != nil {
			return fmt.Errorf("operator: try now: %w", err)
		}
		if !there {
			return ErrGone
		}
		return nil
	})
}

// Repair is something that the relay has published again, and why.
type Repair struct {
	At       time.Time `json:"at"`
	Stream   string    `json:"stream"`
	Consumer string    `json:"consumer,omitempty"` // lacked the messages; empty when the relay went back in its ledger
	Reason   string    `json:"reason"`
	Messages int64     `json:"messages,omitempty"` // that were missing; zero when the relay went back
}

const repairsSQL = `
SELECT published_at AS at, stream, '' AS consumer, coalesce(reason, '') AS reason, 0::bigint AS messages
FROM jetbox.relay_batch WHERE rewound_to IS NOT NULL AND reason NOT IN ('the declared streams have changed', 'another process has taken the lead') AND published_at > now() - interval '1 day'
UNION ALL
SELECT resent_at, stream, name, 'published, gone, and not in the inbox', resent
FROM jetbox.consumer WHERE resent_at > now() - interval '1 day'
ORDER BY at DESC LIMIT 20`

// ReadRepairs returns what went out again in the last day, the latest first.
func ReadRepairs(ctx context.Context, db *pgx.Conn) ([]Repair, error) {
	return database.Collect[Repair](ctx, db, "operator: repairs", repairsSQL)
}
