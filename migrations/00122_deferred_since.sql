-- +goose Up
-- The row with attempt 0 records that a message was deferred because its handler was busy. Each further deferral
-- overwrites failed_at, so this column keeps the time of the first deferral, from which give_up_after is counted. It is
-- NULL until the second deferral.
ALTER TABLE jetbox.failed_attempt ADD COLUMN deferred_since timestamptz;
