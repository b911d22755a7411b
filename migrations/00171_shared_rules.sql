-- +goose Up
-- The queues that share a limit take turns. See functions/queue_turns.sql.
LOCK TABLE jetbox.waiting;
ALTER TABLE jetbox.waiting ADD COLUMN promoted boolean NOT NULL DEFAULT false; -- it was moved ahead of the messages of other queues
CREATE INDEX waiting_subject ON jetbox.waiting (era, pattern, subject COLLATE "C", due_at, id) WHERE turn_at IS NULL AND pattern ~ '[*>]';
