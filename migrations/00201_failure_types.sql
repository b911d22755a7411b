-- +goose Up
ALTER TABLE jetbox.failed_attempt ADD COLUMN error_type text;
-- These columns describe the last attempt, so that dead letters can be grouped without reading their errors. response is NULL if it has to
-- be derived from the errors.
ALTER TABLE jetbox.dead_letter ADD COLUMN error_type text NOT NULL DEFAULT '', ADD COLUMN response text;
-- late_error is the error of a handler that failed after it had committed its job's answer.
ALTER TABLE jetbox.run_log ADD COLUMN late_error text NOT NULL DEFAULT '';
