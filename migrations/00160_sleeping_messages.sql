-- +goose Up
-- Whether a deferred message should be resumed before retry_at if its handler recovers. If NULL, the length of the delay decides.
ALTER TABLE jetbox.failed_attempt ADD COLUMN asleep boolean;
