package operator

import (
	"context"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/audit"
	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/database"
)

// Retrying chooses messages that have failed and wait for their next attempt. Its zero value chooses all.
type Retrying struct {
	IDs      []uuid.UUID // empty is any
	Consumer string      // empty is any
	Error    string      // a part of the last error's first line, as it is or as package holdups shows it
	After    uuid.UUID   // only IDs that are higher
}

// retryingSQL finds messages in the order of their IDs, with the index, and stops at the limit: a call costs as much as it changes, however
// many messages wait. Some may have ended without a worker.
const retryingSQL = `
WITH chosen AS MATERIALIZED (
	SELECT DISTINCT f.message_id AS id
	FROM (SELECT message_id, consumer, failed_at, retry_at, left(split_part(error, E'\n', 1), 200) AS error FROM jetbox.failed_attempt) f
	WHERE f.retry_at > now() AND f.message_id > @after AND @consumer IN ('', f.consumer) AND (@ids::uuid[] IS NULL OR f.message_id = ANY (@ids))
		AND NOT EXISTS (SELECT FROM jetbox.failed_attempt n
			WHERE n.message_id = f.message_id AND n.consumer = f.consumer AND n.retry_at > now() AND n.failed_at > f.failed_at OFFSET 0)
		AND (strpos(error, @error) > 0 OR strpos(` + holdups.PlainError + `, @error) > 0)
	ORDER BY 1 LIMIT @limit
), ended AS MATERIALIZED (
	SELECT jetbox.ended(ARRAY (SELECT id FROM chosen)) AS id
)`

const (
	countRetryingSQL = retryingSQL + ` SELECT count(*) FROM chosen WHERE id NOT IN (SELECT id FROM ended)`
	retrySQL         = retryingSQL + ` SELECT id, CASE WHEN id NOT IN (SELECT id FROM ended) THEN jetbox.send_again(id) END AS there FROM chosen ORDER BY id`
)

func (r Retrying) args(limit any) pgx.StrictNamedArgs {
	return pgx.StrictNamedArgs{"ids": r.IDs, "consumer": r.Consumer, "error": r.Error, "after": r.After, "limit": limit}
}

// CountRetrying counts the messages that r chooses.
func CountRetrying(ctx context.Context, db database.DB, r Retrying) (n int64, err error) {
	err = db.QueryRow(ctx, countRetryingSQL, r.args(nil)).Scan(&n)
	return n, err
}

// Retried is what a Retry did.
type Retried struct {
	Messages int       // that are tried now
	Gone     int       // that the outbox no longer holds: they are tried at their time
	Last     uuid.UUID // where the next one goes on; zero at the end
}

// Retry gives at most limit of the messages that r chooses their next attempt at once, as TryNow does.
func Retry(ctx context.Context, db database.DB, actor string, r Retrying, limit int) (did Retried, err error) {
	type sent struct {
		ID    uuid.UUID
		There *bool // nil: it has ended
	}
	err = database.Transact(ctx, db, func(tx pgx.Tx) error {
		list, err := database.Collect[sent](ctx, tx, "operator: retry", retrySQL, r.args(limit))
		if err != nil {
			return err
		}
		did = Retried{}
		lines := []audit.Entry{} // not null
		for _, s := range list {
			did.Last = s.ID
			if s.There == nil {
				continue
			}
			if !*s.There {
				did.Gone++
				continue
			}
			did.Messages++
			lines = append(lines, audit.Entry{Actor: actor, Action: audit.TryNow, MessageID: &s.ID})
		}
		if len(list) < limit {
			did.Last = uuid.Nil
		}
		return audit.Record(ctx, tx, lines...)
	})
	return did, err
}
