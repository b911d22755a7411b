-- +goose Up
-- Whether a deferred message should be resumed before retry_at if its handler recovers.
-- If NULL, this is inferred from the length of the delay.
ALTER TABLE jetbox.failed_attempt ADD COLUMN asleep boolean;
