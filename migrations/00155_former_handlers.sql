-- +goose Up
-- The handlers that a deployment has removed. Until the given time, their messages wait even if no stream accepts them.
CREATE TABLE jetbox.former_handler (
	pattern text        PRIMARY KEY,
	until   timestamptz NOT NULL
);

GRANT SELECT ON jetbox.former_handler TO jetbox_relay;
