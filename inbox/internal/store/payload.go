package store

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/database"
)

// ErrNoPayload means that a message's large payload is not in the database. This is expected if the message has already
// finished, in which case the next check of the inbox skips the message.
var ErrNoPayload = errors.New("its large payload is not in this database: payloads above 900,000 bytes stay in the " +
	"database where the job was enqueued, and only that database's workers can read them")

const payloadSQL = `
SELECT coalesce(payload_bytes, convert_to(payload::text, 'UTF8')),
	coalesce(content_type, CASE WHEN payload IS NULL THEN 'application/octet-stream' ELSE '' END)
FROM jetbox.payload($1)`

// batcher is a pool or a transaction.
type batcher interface {
	SendBatch(context.Context, *pgx.Batch) pgx.BatchResults
}

// ReadPayload returns the large payload to which a message refers, or nil if there is none.
func ReadPayload(ctx context.Context, db batcher, reference []byte) (*delivery.Payload, error) {
	var p delivery.Payload
	var b pgx.Batch // an explicit transaction would be idle while the payload is decoded, and could time out
	b.Queue(database.OursSQL)
	b.Queue(payloadSQL, strings.ToValidUTF8(strings.ReplaceAll(string(reference), "\x00", ""), "")).QueryRow(func(row pgx.Row) error { return row.Scan(&p.Body, &p.ContentType) })
	b.Queue(database.TheirsSQL)
	err := db.SendBatch(ctx, &b).Close()
	if errors.Is(err, pgx.ErrNoRows) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read a large payload: %w", err)
	}
	return &p, nil
}

const endPayloadsSQL = `SELECT jetbox.end_payloads($1)`

// EndPayloads deletes the large payloads of the finished messages ds.
func (s Store) EndPayloads(b *pgx.Batch, ds []*delivery.Delivery) {
	if large := delivery.Those(ds, (*delivery.Delivery).IsLarge); len(large) > 0 {
		b.Queue(endPayloadsSQL, delivery.IDs(large))
	}
}
