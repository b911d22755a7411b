-- +goose Up
-- The subjects whose jobs have had a priority but no limit. See functions/unused_priorities.sql.
CREATE TABLE jetbox.prioritized_subject (
	subject text        PRIMARY KEY,
	seen_at timestamptz NOT NULL DEFAULT now() -- when the relay last read such a job
);
