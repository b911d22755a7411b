-- +goose Up
-- The progress that was last reported for a job that is waiting for its answer.
ALTER TABLE jetbox.awaited ADD COLUMN percent real, ADD COLUMN note text;
GRANT SELECT (percent, note) ON jetbox.awaited TO jetbox_api, jetbox_operator;
