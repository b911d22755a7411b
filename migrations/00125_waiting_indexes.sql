-- +goose Up
-- Only one index of jetbox.waiting may contain message_id. After a VACUUM of the empty table, all indexes look equally
-- cheap to the planner, so it could choose the wrong index and scan all of it for each message.
-- Lock the table up front, because upgrading the weaker lock of CREATE INDEX would deadlock with running workers.
LOCK TABLE jetbox.waiting;
CREATE INDEX waiting_order ON jetbox.waiting (pattern, line, id);
ALTER TABLE jetbox.waiting DROP CONSTRAINT waiting_pkey, DROP CONSTRAINT waiting_message_id_key, ADD PRIMARY KEY (message_id);
