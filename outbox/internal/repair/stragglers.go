package repair

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/outbox/internal/metrics"
	"github.com/jetboxhq/jetbox/outbox/internal/partitions"
)

// Stragglers finds the unfinished messages of work queues in a partition of the outbox that is about to be truncated.
// Their rows are kept, because the relay needs them if the stream is lost.
type Stragglers struct {
	Conn    *pgx.Conn
	JS      jetstream.JetStream
	Log     *slog.Logger
	Metrics *metrics.Relay
}

// stragglersSQL returns the stragglers in a range of pages. No worker can run a message that is older than the inbox's
// retention. If a consumer takes the subject of such a message, its row is still kept, so that the worker creates the
// dead letter and sends on_dead. Otherwise this statement creates the dead letter, and returns the row with the column
// dead set to true.
//
// The watermarks exclude nearly all rows of a healthy system. Only the remaining rows are looked up in the inbox. A message
// that is in jetbox.scheduled is waiting there until a stream accepts its subject.
const stragglersSQL = `
WITH inbox AS MATERIALIZED (
	SELECT min(w) AS first_day FROM jetbox.inbox_weeks() w
), mark (subjects, but, snap, forgotten) AS MATERIALIZED (
	SELECT * FROM jsonb_to_recordset(@marks) AS m ("Subjects" text, "Except" text, "Snapshot" pg_snapshot, "OnlyForgotten" boolean)
), open AS MATERIALIZED (
	SELECT o.*, coalesce(nullif(jetbox.inbox_day(o.message_id), '-infinity') < inbox.first_day, false) AS forgotten
	FROM jetbox.outbox_%d o CROSS JOIN inbox
	WHERE o.ctid >= @from AND o.ctid < @to AND o.subject ~ ANY (@queues::text[]) AND CASE
		WHEN EXISTS (SELECT FROM mark m WHERE pg_visible_in_snapshot(o.xid, m.snap) AND o.subject ~ m.subjects AND (m.but = '' OR o.subject !~ m.but)
			AND (NOT m.forgotten OR coalesce(nullif(jetbox.inbox_day(o.message_id), '-infinity'), o.created_at::date) < inbox.first_day)) THEN false
		ELSE NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = o.message_id AND i.day = jetbox.inbox_day(o.message_id) OFFSET 0) END
), straggler AS MATERIALIZED (
	SELECT o.*, CASE WHEN o.forgotten THEN NOT EXISTS (SELECT FROM jetbox.readers(o.subject)) ELSE false END AS dead FROM open o
	WHERE o.message_id NOT IN (SELECT jetbox.ended(ARRAY (SELECT message_id FROM open)))
		AND NOT EXISTS (SELECT FROM jetbox.scheduled s WHERE s.message_id = o.message_id OFFSET 0) AND ` + currentSQL + `
), letter AS (
	INSERT INTO jetbox.dead_letter (message_id, consumer, subject, key, headers, payload, payload_bytes, content_type, reason)
	SELECT DISTINCT ON (message_id) message_id, '$relay', subject, key, headers, payload, payload_bytes, content_type,
		'no worker processed the message within the retention of the inbox (INBOX_RETENTION)'
	FROM straggler WHERE dead ORDER BY message_id, id DESC
	ON CONFLICT DO NOTHING
)
SELECT id, xid, 200 + coalesce(octet_length(payload::text), octet_length(payload_bytes), 0) + coalesce(octet_length(headers::text), 0) AS bytes, dead
FROM straggler`

// Find implements [partitions.Finder].
func (s Stragglers) Find(ctx context.Context, child int64, from, to uint32) ([]partitions.Straggler, error) {
	queues, marks, err := s.watermarks(ctx)
	if err != nil || len(queues) == 0 {
		return nil, err
	}
	args := pgx.StrictNamedArgs{"marks": marks, "queues": queues, "consumer": "", "any": true}
	args["from"], args["to"] = pgtype.TID{BlockNumber: from, Valid: true}, pgtype.TID{BlockNumber: to, Valid: true}
	type found struct {
		partitions.Straggler
		Dead bool
	}
	var rows []found
	err = pgx.BeginFunc(ctx, s.Conn, func(tx pgx.Tx) (err error) {
		if err := database.Exec(ctx, tx, "prefer indexes", database.ByIndexSQL); err != nil {
			return err
		}
		rows, err = database.Collect[found](ctx, tx, "find unfinished jobs", fmt.Sprintf(stragglersSQL, child), args)
		return err
	})
	if err != nil {
		return nil, err
	}
	var stragglers []partitions.Straggler
	for _, r := range rows {
		if !r.Dead {
			stragglers = append(stragglers, r.Straggler)
		}
	}
	if dead := len(rows) - len(stragglers); dead > 0 {
		s.Metrics.Dead.Add(float64(dead))
		s.Log.LogAttrs(ctx, slog.LevelError, "jobs became dead letters because no worker processed them within the inbox retention; "+
			"list them with jetbox dead", slog.Int("messages", dead))
	}
	return stragglers, nil
}
