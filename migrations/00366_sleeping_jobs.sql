-- +goose Up
-- The jobs that are waiting for a busy handler, by gate. See functions/gates.sql.
CREATE INDEX failed_attempt_asleep ON jetbox.failed_attempt (coalesce(busy_key, ''), job_subject COLLATE "C", failed_at) WHERE asleep;
