-- +goose Up
-- The time at which the consumer's latest pause ends. NATS enforces the pause, and this column is used to restore the
-- pause when the consumer has to be created again. NULL means that jetbox has never paused or resumed the consumer.
ALTER TABLE jetbox.consumer ADD COLUMN paused_until timestamptz;

-- One row for each worker that is receiving messages from an embedded NATS server. functions/sessions.sql explains how
-- workers use it during a failover.
CREATE TABLE jetbox.worker_session (
	worker         uuid        PRIMARY KEY,
	stream         text        NOT NULL,
	server         text        NOT NULL, -- the ID of the NATS server, which is new after each start
	started_at     timestamptz NOT NULL DEFAULT clock_timestamp(),
	server_lost_at timestamptz, -- when another worker lost its connection to the same server
	crashed_before text -- set when the worker is presumed to have crashed: the ID of the server that took over
);
