-- +goose Up
-- The timeout of a running call. It is NULL if the call is not made by a worker of this release.
ALTER TABLE jetbox.running ADD COLUMN timeout interval;

-- When a run of the schedule last succeeded, not counting the run in the column message_id.
ALTER TABLE jetbox.repeat ADD COLUMN succeeded_at timestamptz;
GRANT UPDATE (succeeded_at) ON jetbox.repeat TO jetbox_relay;
GRANT SELECT (succeeded_at) ON jetbox.repeat TO jetbox_api, jetbox_operator;
