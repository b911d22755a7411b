-- +goose Up
-- The relay ends waiting jobs whose expiry time has passed, and the history counts them. See functions/expiry.sql.
ALTER TABLE jetbox.waiting ADD COLUMN expires_at timestamptz; -- the time in the header Job-Expires-At; NULL unless the job is on a work queue
CREATE INDEX waiting_expiry ON jetbox.waiting (era, pattern, expires_at) WHERE expires_at IS NOT NULL AND turn_at IS NULL AND due_at < 'infinity';

ALTER TABLE jetbox.history ADD COLUMN expired int NOT NULL DEFAULT 0;
