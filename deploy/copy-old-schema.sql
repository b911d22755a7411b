-- Copies the messages and tokens from the schema of an unreleased jetbox version, which `jetbox migrate up` cannot upgrade:
--
-- 1. Stop that jetbox, and run ALTER SCHEMA jetbox RENAME TO jetbox_old.
-- 2. Run `jetbox migrate up`, and then this file: psql "$DATABASE_URL" -f copy-old-schema.sql
-- 3. Create your SQL handlers again, because they still take jetbox_old.message.
-- 4. Copy rules and schedules yourself. Drop jetbox_old when you need nothing more from it, such as the audit log.
--
-- The relay then publishes the whole outbox again, and workers skip the messages that are in the inbox.
BEGIN;
UPDATE jetbox.inbox_retention SET first_week = least(first_week, '2025-12-01'); -- the old inbox may have forgotten any ID since then
INSERT INTO jetbox.inbox (message_id, consumer, day, subject, result, processed_at)
	SELECT message_id, consumer, day, subject, result, processed_at FROM jetbox_old.inbox WHERE jetbox.inbox_covers(day);
INSERT INTO jetbox.dead_letter SELECT * FROM jetbox_old.dead_letter;
INSERT INTO jetbox.scheduled (message_id, subject, key, headers, payload, payload_bytes, content_type, run_at)
	SELECT message_id, subject, key, headers, payload, payload_bytes, content_type, run_at FROM jetbox_old.scheduled;
INSERT INTO jetbox.outbox (message_id, subject, key, headers, payload, payload_bytes, content_type)
	SELECT message_id, subject, key, headers, payload, payload_bytes, content_type FROM jetbox_old.outbox o
	WHERE id = (SELECT min(id) FROM jetbox_old.outbox WHERE message_id = o.message_id) ORDER BY id;
INSERT INTO jetbox.api_token SELECT * FROM jetbox_old.api_token;
COMMIT;
