package repair

// currentSQL is true if the outbox row o is current, that is, the row to republish if the stream loses the unfinished
// message. A message can have several rows, and publishing more than one of them could run its handler twice at the
// same time.
//
// No row is current while the message is waiting in Postgres for an answer, its next attempt or its turn, because the
// message is published from there when the wait ends. Of the rows that carry a turn, only the latest is current: its
// created_at is not before the message's turn_at. A row also stops being current when an operator's redrive or retry
// adds a newer copy of it. The exception is a retry of a message that has a turn, which adds no copy.
//
// The query takes the arguments @consumer and @any. @any is true on a work queue, where it does not matter which
// consumer has the message.
const currentSQL = `(
	NOT EXISTS (SELECT FROM jetbox.awaited a WHERE a.message_id = o.message_id AND NOT a.early AND (a.consumer = @consumer OR @any) OFFSET 0)
	AND NOT EXISTS (SELECT FROM jetbox.postponed p WHERE p.message_id = o.message_id AND (p.consumer = @consumer OR @any) OFFSET 0)
	AND NOT EXISTS (SELECT FROM jetbox.waiting w WHERE w.message_id = o.message_id AND (o.turn IS NULL OR w.turn_at IS NULL OR w.turn_at > o.created_at) OFFSET 0)
	AND NOT EXISTS (SELECT FROM jetbox.operator_action a WHERE a.message_id = o.message_id AND a.at > o.created_at AND a.at <= clock_timestamp()
		AND (a.action = 'redrive' OR a.action = 'try now' AND o.turn IS NULL) OFFSET 0))`

// enqueueLostSQL enqueues the rows of the CTE "lost" again. Several checks can find the same loss on a work queue, for example if the
// subject has moved to another consumer, so it skips the rows that already have a newer copy.
//
// The new row gets at least the created_at of the lost row, even if the clock was set back, because currentSQL compares
// created_at with turn_at.
const enqueueLostSQL = `
INSERT INTO jetbox.outbox (message_id, subject, key, headers, payload, payload_bytes, content_type, resend, turn, created_at)
SELECT message_id, subject, key, headers, payload, payload_bytes, content_type, true, turn, greatest(clock_timestamp(), created_at)
FROM lost WHERE NOT @any OR id NOT IN (SELECT unnest(ARRAY (
	SELECT id FROM (
		SELECT r.id, max(r.id) FILTER (WHERE r.resend) OVER (PARTITION BY r.message_id, r.turn IS NULL) AS newest FROM jetbox.outbox r
		WHERE r.id >= (SELECT min(id) FROM lost) AND (r.message_id IN (SELECT message_id FROM lost)) IS TRUE
			AND r.message_id BETWEEN (SELECT message_id FROM lost ORDER BY 1 LIMIT 1) AND (SELECT message_id FROM lost ORDER BY 1 DESC LIMIT 1)) r
	WHERE id < newest)))
ORDER BY id`
