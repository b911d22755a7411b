-- +goose Up
-- The subjects that each running worker has handlers for. During a rolling deployment, a worker may receive a message
-- that only another worker has a handler for. It then leaves the message to that worker instead of making it a dead
-- letter. A worker renews its row every minute, and deletes it when it stops.
CREATE TABLE jetbox.worker_handlers (
	worker   uuid        PRIMARY KEY,
	consumer text        NOT NULL,
	subjects text        NOT NULL, -- a regular expression that matches the handlers' subjects
	seen_at  timestamptz NOT NULL DEFAULT clock_timestamp()
);

GRANT SELECT, INSERT, UPDATE, DELETE ON jetbox.worker_handlers TO jetbox_worker;
