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
