-- +goose Up
-- No daemon of schema 220 or later reads this column.
ALTER TABLE jetbox.worker_handlers DROP COLUMN reads_pauses;
