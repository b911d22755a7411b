package turns

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/enqueue"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

// A message must wait for its turn if jetbox.subject has a rule for its subject, or if it has a unique key. Instead of
// publishing such a message, the relay moves it to jetbox.waiting in the transaction that records the batch.
// jetbox.give_turns later chooses the next messages and inserts each of them into the outbox again, and that row is
// published.

// RuleFor returns the first entry of jetbox.subject_rules that matches a subject, or "" if there is none. An entry
// consists of the rule's pattern and a flag that says whether each key has a waiting line of its own.
func RuleFor(rules []string, subject string) string {
	for _, rule := range rules {
		if pattern, _, _ := strings.Cut(rule, " "); wildcard.Covers(pattern, subject) {
			return rule
		}
	}
	return ""
}

// holdSQL inserts rows into jetbox.waiting. It skips messages that are already in that table, which happens when the
// relay reads an outbox row for the second time. It does not use ON CONFLICT, which would block on a worker that is
// running the message, and costs a third more.
//
// It also skips a finished job whose key is blocked by a dead letter, because that job would stay in the line. The steps that
// jetbox.pass_dead_letters lets through can finish before the relay has read them.
//
// A message whose unique_key is not shared with another message gets its due time immediately. All other messages with
// a unique_key, including replays that may already have been merged, get a NULL due_at and are handled by
// jetbox.merge_waiting.
//
// If the Postgres clock briefly jumps ahead, now() may be in the future while arrived_at is not, so the earlier of the
// two is used.
const holdSQL = `
WITH held AS (
	INSERT INTO jetbox.waiting (id, message_id, pattern, line, subject, key, headers, payload, payload_bytes, content_type,
		unique_key, wait, longest_wait, due_at, arrived_at, era)
	SELECT id, message_id, pattern, l.line, subject, key, headers::json, payload::json, bytes, content_type,
		unique_key, wait, longest_wait, CASE WHEN unique_key IS NULL THEN least(now(), arrived_at)
			WHEN single AND NOT EXISTS (SELECT FROM jetbox.waiting o WHERE o.subject = w.subject AND o.unique_key = w.unique_key AND o.due_at IS NOT NULL OFFSET 0)
				AND NOT EXISTS (SELECT FROM jetbox.waiting o WHERE o.subject = w.subject AND o.unique_key = w.unique_key AND o.due_at IS NULL OFFSET 0)
				AND NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = w.message_id AND i.day = jetbox.inbox_day(w.message_id) OFFSET 0)
			THEN arrived_at + coalesce(wait, '0') END, arrived_at, (SELECT jetbox.current_era())
	FROM unnest($1::uuid[], $2::text[], $3::text[], $4::text[], $5::text[], $6::bytea[], $7::text[], $8::text[], $9::interval[], $10::interval[],
		$11::bigint[], $12::text[], $13::boolean[], $15::boolean[])
		AS w (message_id, subject, key, headers, payload, bytes, content_type, unique_key, wait, longest_wait, id, pattern, per_key, single)
	CROSS JOIN LATERAL (SELECT CASE WHEN per_key THEN coalesce(key, jetbox.keyless_line(pattern, id, subject)) ELSE '' END AS line OFFSET 0) l
	CROSS JOIN (SELECT coalesce('epoch'::timestamptz + nullif($14::bigint, 0) * interval '1 microsecond', clock_timestamp()) AS arrived_at) a
	WHERE NOT EXISTS (SELECT FROM jetbox.waiting have WHERE have.message_id = w.message_id OFFSET 0)
		AND NOT CASE WHEN EXISTS (SELECT FROM jetbox.waiting dead WHERE dead.pattern = w.pattern AND dead.line = l.line AND dead.due_at = 'infinity' OFFSET 0)
			THEN jetbox.is_queue(w.subject)
				AND EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = w.message_id AND i.day = jetbox.inbox_day(w.message_id) OFFSET 0) ELSE false END
	ORDER BY id
	RETURNING pattern, line, due_at, era
)
INSERT INTO jetbox.waiting_line (pattern, line, look_at, era) SELECT DISTINCT pattern, line, due_at, era FROM held WHERE due_at IS NOT NULL`

// analyzeEvery is the average number of held rows between two checks of the planner's statistics.
const analyzeEvery = 500

// Hold moves rows to jetbox.waiting, as part of tx. The argument "at" is the time of the poll that read the rows.
func Hold(ctx context.Context, tx pgx.Tx, rows []records.Row, at int64) error {
	if len(rows) == 0 {
		return nil
	}
	var rules []string // nil if jetbox.subject is locked
	if err := tx.QueryRow(ctx, `SELECT jetbox.rules_for_new_rows()`).Scan(&rules); err != nil {
		return fmt.Errorf("read the current rules: %w", err)
	}
	var c enqueue.Columns
	var places []int64
	var patterns []string
	var perKey, single []bool
	had, alike := map[uuid.UUID]bool{}, map[[2]string]int{}
	for i := range rows {
		alike[[2]string{rows[i].Subject, rows[i].UniqueKey}]++
	}
	for i := range rows {
		r := &rows[i]
		if had[r.MessageID] { // the message was enqueued twice
			continue
		}
		had[r.MessageID] = true
		rule := r.Rule
		if rule != "" && rules != nil { // r.Rule comes from a cache, which may be a second old
			rule = RuleFor(rules, r.Subject)
		}
		pattern, each, _ := strings.Cut(rule, " ")
		c.AddRow(r.Content())
		places, patterns, perKey = append(places, r.ID), append(patterns, pattern), append(perKey, each == "key")
		single = append(single, alike[[2]string{r.Subject, r.UniqueKey}] == 1)
	}
	err := database.Exec(ctx, tx, "store the jobs that must wait for their turn", holdSQL, append(c.Args(), places, patterns, perKey, at, single)...)
	if err != nil || rand.N(analyzeEvery) >= len(rows) {
		return err
	}
	return database.Exec(ctx, tx, "analyze the waiting jobs", `SELECT jetbox.analyze_waiting()`)
}
