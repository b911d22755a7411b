-- +goose Up
-- Whether a deferred message should be resumed before retry_at if its handler recovers. NULL if the previous release wrote the row.
ALTER TABLE jetbox.failed_attempt ADD COLUMN asleep boolean;
