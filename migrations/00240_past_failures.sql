-- +goose Up
-- The failures of jobs that have finished. They are not in failed_attempt, because the queries about unfinished jobs read all of that table.
CREATE TABLE jetbox.past_failure (
	message_id  uuid        NOT NULL,
	consumer    text        NOT NULL,
	attempt     int         NOT NULL,
	kind        text        NOT NULL,
	error       text        NOT NULL,
	error_type  text,
	job_subject text,
	failed_at   timestamptz NOT NULL,
	PRIMARY KEY (message_id, consumer, attempt)
);
CREATE INDEX past_failure_failed_at ON jetbox.past_failure (failed_at);

GRANT SELECT ON jetbox.past_failure TO jetbox_api, jetbox_operator;
