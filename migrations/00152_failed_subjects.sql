-- +goose Up
-- The subject lets jetbox status tell a handler that has recovered from one that has not. It is NULL for attempts that were
-- recorded by SQL functions or by earlier releases. The column is not named subject, because that would make column references
-- in their joins ambiguous.
ALTER TABLE jetbox.failed_attempt ADD COLUMN job_subject text;
