// Package audit records operator actions in jetbox.operator_action. Each entry is written in the same transaction as the change, so
// the log contains exactly the changes that were committed.
package audit

import (
	"context"
	"encoding/json"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// The values of Entry.Action.
const (
	Cancel  = "cancel"
	Redrive = "redrive"
	Discard = "discard"
	Replay  = "replay"
	Pause   = "pause"
	Resume  = "resume"
	RunNow  = "run now"
	TryNow  = "try now"

	Reschedule      = "reschedule"
	RecreateStreams = "recreate streams"
	TakeOverStreams = "take over streams"
	RemoveListener  = "remove listener"
	AcceptGap       = "accept gap"

	CreateToken = "create token"
	RevokeToken = "revoke token"
)

// Entry is one record in the audit log.
type Entry struct {
	At        time.Time       `json:"-"` // set by Postgres
	Actor     string          `json:"actor"`
	Action    string          `json:"action"`
	MessageID *uuid.UUID      `json:"message_id"`
	Consumer  *string         `json:"consumer"`
	Details   json.RawMessage `json:"details"`
}

const recordSQL = `
INSERT INTO jetbox.operator_action (actor, action, message_id, consumer, details)
SELECT actor, action, message_id, nullif(consumer, ''), coalesce(details, '{}')
FROM json_to_recordset($1) AS a (actor text, action text, message_id uuid, consumer text, details jsonb)`

// Record appends entries to the audit log.
func Record(ctx context.Context, db database.DB, entries ...Entry) error {
	return database.Exec(ctx, db, "audit: record", recordSQL, Details(entries))
}

// Do calls change, and appends the entry did to the audit log in the same transaction.
func Do(ctx context.Context, db database.DB, did Entry, change func(pgx.Tx) error) error {
	return database.Transact(ctx, db, func(tx pgx.Tx) error {
		if err := change(tx); err != nil {
			return err
		}
		return Record(ctx, tx, did)
	})
}

// Details encodes fields as JSON for Entry.Details.
func Details(fields any) json.RawMessage {
	text, err := json.Marshal(fields)
	if err != nil {
		panic(err) // cannot happen, because the fields are strings, numbers and JSON from the database
	}
	return text
}

const historySQL = `
SELECT at, actor, action, message_id, consumer, details FROM jetbox.operator_action
WHERE message_id = $1 ORDER BY id`

// History returns the entries for one message, oldest first.
func History(ctx context.Context, db database.Querier, id uuid.UUID) ([]Entry, error) {
	return database.Collect[Entry](ctx, db, "audit: history", historySQL, id)
}

const pruneSQL = `DELETE FROM jetbox.operator_action WHERE at < now() - $1::interval`

// Prune deletes the entries that are older than keep.
func Prune(ctx context.Context, db database.DB, keep time.Duration) error {
	return database.Exec(ctx, db, "audit: prune", pruneSQL, keep)
}
