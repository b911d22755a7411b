-- +goose Up
-- The stream sequence number of the copy that has claimed a message's next call, and the time of that claim. See claim_retries.
ALTER TABLE jetbox.failed_attempt ADD COLUMN claimed_by bigint, ADD COLUMN claimed_at timestamptz;
