package subscription

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/database"
)

// position is a row of jetbox.subscription. The migration that creates the table documents the fields.
type position struct {
	Incarnation               int64
	Sequence                  uint64
	StoredAt                  *time.Time
	CompleteUntil, NewestIDAt time.Time
	Lag                       uint64
	HolesUntil, Expected      uint64
	GapAccepted               bool
	Subjects                  []string
	Cutoffs                   []cutoff

	createdAt time.Time
	hasGap    bool
}

// advance moves p to the message that meta describes. CompleteUntil advances only if that message is the last one in
// the stream. Until then, the unread messages may include replayed events, which were first published earlier than
// their timestamps in the stream suggest.
func (p *position) advance(meta *nats.MsgMetadata) {
	p.Sequence, p.StoredAt, p.Lag = meta.Sequence.Stream, &meta.Timestamp, meta.NumPending
	if p.Lag == 0 {
		p.CompleteUntil = meta.Timestamp
	}
	if p.Expected > 0 {
		p.Expected--
	}
}

// readUntil returns the time up to which the stream has been read.
func (p *position) readUntil() time.Time {
	switch {
	case p.Incarnation == 0: // the subscription has never found its stream
		return p.createdAt
	case p.StoredAt != nil && p.StoredAt.After(p.CompleteUntil):
		return *p.StoredAt
	}
	return p.CompleteUntil
}

const declareSQL = `
WITH removed AS (UPDATE jetbox.subscription SET declared = false WHERE declared AND stream <> ALL ($1::text[]))
INSERT INTO jetbox.subscription AS s (stream) SELECT unnest($1::text[]) ON CONFLICT (stream) DO UPDATE SET declared = true WHERE NOT s.declared`

// Declare records which subscriptions the configuration has.
func Declare(ctx context.Context, db database.DB, streams []string) error {
	return database.Exec(ctx, db, "declare the subscriptions", declareSQL, append([]string{}, streams...))
}

const loadSQL = `
SELECT incarnation, sequence, stored_at, complete_until, newest_id_at, lag, gap_accepted, created_at, gap_until IS NOT NULL, subjects, cutoffs, holes_until, expected
FROM jetbox.subscription WHERE stream = $1`

func (im *Importer) load(ctx context.Context) error {
	p := &im.at
	err := im.Conn.QueryRow(ctx, loadSQL, im.Stream).
		Scan(&p.Incarnation, &p.Sequence, &p.StoredAt, &p.CompleteUntil, &p.NewestIDAt, &p.Lag, &p.GapAccepted, &p.createdAt, &p.hasGap, &p.Subjects, &p.Cutoffs,
			&p.HolesUntil, &p.Expected)
	if errors.Is(err, pgx.ErrNoRows) { // the tables were emptied
		return errors.Join(database.Exec(ctx, im.Conn, "declare the subscription", `INSERT INTO jetbox.subscription (stream) VALUES ($1)`, im.Stream), errMoved)
	}
	if err != nil {
		return fmt.Errorf("load the position: %w", err)
	}
	return nil
}

// moveSQL is a compare-and-swap, so that only one of two relays imports a message. The losing transaction fails with a division by
// zero, and so inserts nothing.
const moveSQL = `
WITH moved AS (
	UPDATE jetbox.subscription
	SET incarnation = $4, sequence = $5, stored_at = $6, complete_until = $7, newest_id_at = $8, lag = $9, gap_accepted = $10,
		holes_until = $11, expected = $12, checked_at = clock_timestamp(), problem = NULL, gap_until = NULL
	WHERE stream = $1 AND incarnation = $2 AND sequence = $3 RETURNING 1)
SELECT 1 / count(*) FROM moved`

var errMoved = fmt.Errorf("%w: the subscription's position in the database has changed", ErrInterrupted)

// queueMove queues the statement that replaces the position with next. The statement fails with errMoved if the stored
// position differs from the importer's current position.
func (im *Importer) queueMove(b *pgx.Batch, next position) {
	b.Queue(moveSQL, im.Stream, im.at.Incarnation, im.at.Sequence,
		next.Incarnation, next.Sequence, next.StoredAt, next.CompleteUntil, next.NewestIDAt, next.Lag, next.GapAccepted, next.HolesUntil, next.Expected)
}

// explain converts the failure of moveSQL's compare-and-swap to errMoved.
func explain(err error) error {
	if database.Code(err) == "22012" {
		return errMoved
	}
	return err
}

const cutoffsSQL = `UPDATE jetbox.subscription SET subjects = $2, cutoffs = $3 WHERE stream = $1`

// move replaces the position without importing anything.
func (im *Importer) move(ctx context.Context, next position) error {
	var b pgx.Batch
	im.queueMove(&b, next)
	b.Queue(cutoffsSQL, im.Stream, next.Subjects, next.Cutoffs)
	if err := im.Conn.SendBatch(ctx, &b).Close(); err != nil {
		return fmt.Errorf("save the position: %w", explain(err))
	}
	im.at = next
	return nil
}
