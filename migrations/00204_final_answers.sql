-- +goose Up
-- Whether the failure in the column error must not be retried.
ALTER TABLE jetbox.awaited ADD COLUMN is_final boolean NOT NULL DEFAULT false;
UPDATE jetbox.awaited SET is_final = true WHERE starts_with(error, 'the answer is final: ');
