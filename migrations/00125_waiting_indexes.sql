-- +goose Up
-- message_id must be in no other index of jetbox.waiting than its own. After a VACUUM of the empty table, all indexes cost the same to
-- the planner, and it could choose to read the whole of another index for each message.
LOCK TABLE jetbox.waiting; -- upgrading the weaker lock of CREATE INDEX would deadlock with running workers
CREATE INDEX waiting_order ON jetbox.waiting (pattern, line, id);
ALTER TABLE jetbox.waiting DROP CONSTRAINT waiting_pkey, DROP CONSTRAINT waiting_message_id_key, ADD PRIMARY KEY (message_id);
