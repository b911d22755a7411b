-- +goose Up
-- Whether a worker has passed this dead letter of the relay to its OnDeadLetter hook.
ALTER TABLE jetbox.dead_letter ADD COLUMN reported boolean NOT NULL DEFAULT false;
