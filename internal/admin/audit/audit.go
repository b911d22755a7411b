// Package audit notes in jetbox.operator_action who did what. The line is in the transaction of the change: the audit
// misses no change, and tells of none that did not happen.
package audit

import (
	"context"
	"encoding/json"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// The actions.
const (
	Cancel  = "cancel"
	Redrive = "redrive"
	Discard = "discard"
	Replay  = "replay"
	Pause   = "pause"
	Resume  = "resume"
	RunNow  = "run now"
	TryNow  = "try now"

	RecreateStreams = "recreate streams"
	AcceptGap       = "accept gap"

	CreateToken = "create token"
	RevokeToken = "revoke token"
)

// Entry is one line of the audit.
type Entry struct {
	At        time.Time       `json:"-"` // Postgres notes it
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

// Record writes entries.
func Record(ctx context.Context, db database.DB, entries ...Entry) error {
	return database.Exec(ctx, db, "audit: record", recordSQL, Details(entries))
}

// Do changes something and records it, or neither.
func Do(ctx context.Context, db database.DB, did Entry, change func(pgx.Tx) error) error {
	return database.Transact(ctx, db, func(tx pgx.Tx) error {
		if err := change(tx); err != nil {
			return err
		}
		return Record(ctx, tx, did)
	})
}

// Details are more facts about an action.
func Details(fields any) json.RawMessage {
	text, err := json.Marshal(fields)
	if err != nil {
		panic(err) // strings, numbers and JSON from the database always encode
	}
	return text
}

const historySQL = `
SELECT at, actor, action, message_id, consumer, details FROM jetbox.operator_action
WHERE message_id = $1 ORDER BY id`

// History is what was done to one message, in order.
func History(ctx context.Context, db database.Querier, id uuid.UUID) ([]Entry, error) {
	return database.Collect[Entry](ctx, db, "audit: history", historySQL, id)
}

const pruneSQL = `DELETE FROM jetbox.operator_action WHERE at < now() - $1::interval`

// Prune removes what is older than keep.
func Prune(ctx context.Context, db database.DB, keep time.Duration) error {
	return database.Exec(ctx, db, "audit: prune", pruneSQL, keep)
}
