package store

import (
	"context"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
)

// RetryRequest holds the arguments of jetbox.fetch_retries, which migrations/functions/retries.sql explains.
type RetryRequest struct {
	Stream   string
	Worker   uuid.UUID
	Lease    time.Duration
	Reclaim  bool
	Adopt    bool
	Subjects []string
	Lanes    []string
	Rooms    []int
}

// Retry is a job whose next attempt is due, and whose lease the worker holds.
type Retry struct {
	*delivery.Delivery
	Lane string // one of RetryRequest.Lanes
}

const (
	anyRetriesSQL   = `SELECT any_due, any_waits FROM jetbox.any_retries($1, $2)`
	fetchRetriesSQL = `
SELECT lane, message_id, subject, coalesce(key, '') AS key, headers, payload, payload_bytes, coalesce(content_type, '') AS content_type,
	turn, has_rule, was_leased, stream, stream_seq, stored_at
FROM jetbox.fetch_retries($1, $2, $3, $4, $5, $6, $7, $8, $9)`
)

// FetchRetries leases due retries. anyWaits is false if no job at all is waiting in Postgres. If no retry is due, as is usual, it needs a
// single statement.
func (s Store) FetchRetries(ctx context.Context, db database.DB, r RetryRequest) (retries []Retry, anyWaits bool, err error) {
	var anyDue bool
	if err := db.QueryRow(ctx, anyRetriesSQL, s.Consumer, r.Stream).Scan(&anyDue, &anyWaits); err != nil {
		return nil, false, fmt.Errorf("check for due retries: %w", err)
	}
	if !anyDue {
		return nil, anyWaits, nil
	}
	type row struct {
		delivery.Stored
		Lane, Turn, Stream string
		HasRule, WasLeased bool
		StreamSeq          uint64
		StoredAt           time.Time
	}
	var rows []row
	err = database.Transact(ctx, db, func(tx pgx.Tx) (err error) {
		rows, err = database.Collect[row](ctx, tx, "fetch the due retries", fetchRetriesSQL,
			s.Consumer, r.Stream, pgtype.UUID{Bytes: r.Worker, Valid: true}, r.Lease, r.Reclaim, r.Adopt, wildcard.Pattern(r.Subjects), r.Lanes, r.Rooms)
		return err
	})
	if err != nil {
		return nil, true, err
	}
	for _, row := range rows {
		meta := &jetstream.MsgMetadata{Stream: row.Stream, Consumer: s.Consumer, Timestamp: row.StoredAt, NumDelivered: 1}
		if meta.Sequence.Stream = row.StreamSeq; row.WasLeased {
			meta.NumDelivered++
		}
		d, err := row.Retry(meta, row.Turn, row.HasRule)
		if err != nil {
			return retries, true, fmt.Errorf("fetch the due retries: %w", err)
		}
		retries = append(retries, Retry{d, row.Lane})
	}
	return retries, true, nil
}

// Lease changes the lease of a fetched retry.
type Lease struct {
	ID     uuid.UUID
	For    time.Duration // the time after which any worker may fetch the job again
	IsKept bool          // the lease is renewed rather than released
}

const setLeasesSQL = `SELECT jetbox.set_leases($1, $2, $3, $4, $5)`

// SetLeases renews or releases leases. It skips the jobs that the worker no longer holds.
func (s Store) SetLeases(ctx context.Context, db database.DB, worker uuid.UUID, leases []Lease) error {
	ids, lengths, kept := make([]pgtype.UUID, len(leases)), make([]time.Duration, len(leases)), make([]bool, len(leases))
	for i, l := range leases {
		ids[i], lengths[i], kept[i] = pgtype.UUID{Bytes: l.ID, Valid: true}, l.For, l.IsKept
	}
	return database.ExecTx(ctx, db, "update the leases of retries", setLeasesSQL, s.Consumer, pgtype.UUID{Bytes: worker, Valid: true}, ids, lengths, kept)
}
