-- +goose Up
-- The consumers that the relay has seen on a work queue and that have no inbox in this database. A job that leaves the
-- queue without a record in the inbox counts as finished only if one of them receives its subject.
CREATE TABLE jetbox.outside_consumer (
	stream text NOT NULL,
	name   text NOT NULL, -- the first consumer that was seen with these subjects
	takes  text NOT NULL, -- a regular expression for its subjects
	digest bytea NOT NULL, -- a hash of the column "takes", which may be too long for an index
	PRIMARY KEY (stream, digest)
);
GRANT SELECT, INSERT, DELETE ON jetbox.outside_consumer TO jetbox_relay;

-- How many jobs of each subject a worker was running a moment ago. jetbox.running lists only the jobs that take more
-- than a second.
CREATE TABLE jetbox.running_count (
	worker     uuid        PRIMARY KEY,
	by_subject jsonb       NOT NULL,
	expires_at timestamptz NOT NULL
) WITH (fillfactor = 50);
GRANT SELECT, INSERT, UPDATE, DELETE ON jetbox.running_count TO jetbox_worker;
GRANT SELECT ON jetbox.running_count TO jetbox_api, jetbox_operator;

-- When a scheduled job with a unique key is due, the relay looks for the jobs that are merged into it.
CREATE INDEX scheduled_unique_key ON jetbox.scheduled (subject, unique_key) WHERE unique_key IS NOT NULL;
GRANT UPDATE (run_at) ON jetbox.scheduled TO jetbox_relay;
