-- +goose Up
-- The subjects that each running worker has handlers for. During a rolling deploy, a worker leaves a message that it has no handler for
-- to a worker that has one, instead of making it a dead letter. A worker renews its row every minute, and deletes it when it stops.
CREATE TABLE jetbox.worker_handlers (
	worker   uuid        PRIMARY KEY,
	consumer text        NOT NULL,
	subjects text        NOT NULL, -- a regular expression
	seen_at  timestamptz NOT NULL DEFAULT clock_timestamp()
);

GRANT SELECT, INSERT, UPDATE, DELETE ON jetbox.worker_handlers TO jetbox_worker;
