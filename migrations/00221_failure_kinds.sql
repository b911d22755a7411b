-- +goose Up
-- Every worker of schema 220 or later records the kind of a failure itself.
DROP TRIGGER decode_missing_kind ON jetbox.failed_attempt;
DROP TRIGGER decode_outdated_kind ON jetbox.failed_attempt;
DROP FUNCTION jetbox.decode_failure_kind();
ALTER TABLE jetbox.failed_attempt ALTER kind SET DEFAULT 'failed';
