package turns

import (
	"context"
	"math/rand/v2"
	"strings"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/enqueue"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

// Some messages have to wait for their turn: where jetbox.subject has their subject, and
// where they have a unique key. The relay does not publish such a message. It moves the
// message to jetbox.waiting in the transaction that records the batch. jetbox.give_turns
// chooses who may go, and puts each of them into the outbox once more. That row is published.

// RuleFor returns the first of jetbox.subject_rules that fits a subject: its pattern and whether each key has a line of
// its own. Empty means that there is none.
func RuleFor(rules []string, subject string) string {
	for _, rule := range rules {
		if pattern, _, _ := strings.Cut(rule, " "); streams.Covers(pattern, subject) {
			return rule
		}
	}
	return ""
}

// holdSQL leaves alone a message that waits already: the row was read once more. It has no ON CONFLICT, which would wait for
// a worker that has the message, and costs a third more.
//
// A message with a unique_key that no other here has is due at its time. jetbox.merge_waiting sees to the rest, whose due_at
// is NULL, and to replays: one may have been merged into another message.
//
// If the clock of Postgres jumps ahead for a moment, now() may lie in the future, and arrived_at may not.
const holdSQL = `
WITH held AS (
	INSERT INTO jetbox.waiting (id, message_id, pattern, line, subject, key, headers, payload, payload_bytes, content_type,
		unique_key, wait, longest_wait, due_at, arrived_at)
	SELECT id, message_id, pattern, line, subject, key, headers::json, payload::json, bytes, content_type,
		unique_key, wait, longest_wait, CASE WHEN unique_key IS NULL THEN least(now(), arrived_at)
			WHEN single AND NOT EXISTS (SELECT FROM jetbox.waiting o WHERE o.subject = w.subject AND o.unique_key = w.unique_key AND o.due_at IS NOT NULL OFFSET 0)
				AND NOT EXISTS (SELECT FROM jetbox.waiting o WHERE o.subject = w.subject AND o.unique_key = w.unique_key AND o.due_at IS NULL OFFSET 0)
				AND NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = w.message_id AND i.day = jetbox.inbox_day(w.message_id) OFFSET 0)
			THEN arrived_at + coalesce(wait, '0') END, arrived_at
	FROM unnest($1::uuid[], $2::text[], $3::text[], $4::text[], $5::text[], $6::bytea[], $7::text[], $8::text[], $9::interval[], $10::interval[],
		$11::bigint[], $12::text[], $13::text[], $15::boolean[])
		AS w (message_id, subject, key, headers, payload, bytes, content_type, unique_key, wait, longest_wait, id, pattern, line, single)
	CROSS JOIN (SELECT coalesce('epoch'::timestamptz + nullif($14::bigint, 0) * interval '1 microsecond', clock_timestamp()) AS arrived_at) a
	WHERE NOT EXISTS (SELECT FROM jetbox.waiting have WHERE have.message_id = w.message_id OFFSET 0)
	ORDER BY id
	RETURNING pattern, line, due_at
)
INSERT INTO jetbox.waiting_line SELECT DISTINCT pattern, line, due_at FROM held WHERE due_at IS NOT NULL`

// analyzeEvery is the average number of held rows between two checks of the planner's statistics.
const analyzeEvery = 500

// Hold has rows wait for their turn, as part of tx. All of them were there at a moment.
func Hold(ctx context.Context, tx pgx.Tx, rows []records.Row, at int64) error {
	if len(rows) == 0 {
		return nil
	}
	var c enqueue.Columns
	var places []int64
	var patterns, lines []string
	var single []bool
	had, alike := map[uuid.UUID]bool{}, map[[2]string]int{}
	for i := range rows {
		alike[[2]string{rows[i].Subject, rows[i].UniqueKey}]++
	}
	for i := range rows {
		r := &rows[i]
		if had[r.MessageID] { // it was enqueued twice
			continue
		}
		had[r.MessageID] = true
		pattern, each, _ := strings.Cut(r.Rule, " ")
		line := ""
		if each == "key" {
			line = r.Key
		}
		c.AddRow(r.Content())
		places, patterns, lines = append(places, r.ID), append(patterns, pattern), append(lines, line)
		single = append(single, alike[[2]string{r.Subject, r.UniqueKey}] == 1)
	}
	err := database.Exec(ctx, tx, "have messages wait for their turn", holdSQL, append(c.Args(), places, patterns, lines, at, single)...)
	if err != nil || rand.N(analyzeEvery) >= len(rows) {
		return err
	}
	return database.Exec(ctx, tx, "analyze the waiting messages", `SELECT jetbox.analyze_waiting()`)
}
