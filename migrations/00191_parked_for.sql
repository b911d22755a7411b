-- +goose Up
-- Why a message is parked until due_at: 'pause', 'handler' or 'stream'. functions/states.sql explains these values. The column is NULL
-- if due_at is the time of a retry or the end of a debounce, and has no meaning once due_at has passed.
ALTER TABLE jetbox.waiting ADD COLUMN parked_for text;
ALTER TABLE jetbox.postponed ADD COLUMN parked_for text;

-- The messages that are already parked are recognized by their due time, or else by elimination.
UPDATE jetbox.waiting w SET parked_for = CASE
	WHEN w.due_at IN (SELECT until FROM jetbox.subject_pause) THEN 'pause' WHEN w.due_at IN (SELECT until FROM jetbox.unhandled) THEN 'handler' ELSE 'stream' END
WHERE w.turn_at IS NULL AND w.due_at > now() AND w.due_at < 'infinity' AND (
	w.due_at IN (SELECT until FROM jetbox.subject_pause UNION ALL SELECT until FROM jetbox.unhandled)
	OR w.unique_key IS NULL AND w.rule_version <> -2 AND NOT EXISTS (SELECT FROM jetbox.failed_attempt f WHERE f.message_id = w.message_id AND f.retry_at > now()));
UPDATE jetbox.postponed p SET parked_for = CASE WHEN p.due_at IN (SELECT until FROM jetbox.subject_pause) THEN 'pause' ELSE 'handler' END
WHERE p.due_at IN (SELECT until FROM jetbox.subject_pause UNION ALL SELECT until FROM jetbox.unhandled);
