-- +goose Up
-- A worker that takes over from a crashed one records which of the older messages it has started: those enqueued before this time.
-- If it crashes too, one of them may be the cause. NULL means that it has recorded none.
ALTER TABLE jetbox.worker_session ADD COLUMN suspects_until timestamptz;
