-- +goose Up
-- A worker that takes over from a crashed worker records here how far into the backlog it has progressed. The messages
-- that it has started were enqueued before this time. If this worker crashes too, one of those messages may be the
-- cause. NULL means that the worker has not recorded a time.
ALTER TABLE jetbox.worker_session ADD COLUMN suspects_until timestamptz;
