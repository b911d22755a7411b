-- +goose Up
-- The subject lets jetbox status tell a handler that has recovered from one that has not. It is NULL for attempts that were
-- recorded by SQL functions or by earlier releases. A column named subject would make their joins ambiguous.
ALTER TABLE jetbox.failed_attempt ADD COLUMN job_subject text;
