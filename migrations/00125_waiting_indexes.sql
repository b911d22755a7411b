-- +goose Up
-- Only one index of jetbox.waiting may contain message_id. After a VACUUM of the empty table, all indexes look equally
-- cheap to the planner. If a second index contained message_id, the planner could choose it for a lookup by ID, and
-- scan that whole index for each message.
-- Lock the table up front, because upgrading the weaker lock of CREATE INDEX would deadlock with running workers.
LOCK TABLE jetbox.waiting;
CREATE INDEX waiting_order ON jetbox.waiting (pattern, line, id);
ALTER TABLE jetbox.waiting DROP CONSTRAINT waiting_pkey, DROP CONSTRAINT waiting_message_id_key, ADD PRIMARY KEY (message_id);
