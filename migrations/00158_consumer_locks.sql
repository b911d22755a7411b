-- +goose Up
-- The worker that is currently changing the consumers of a stream. See inbox/internal/broker/lock.go.
CREATE TABLE jetbox.consumer_lock (
	stream   text        PRIMARY KEY,
	holder   uuid        NOT NULL,
	taken_at timestamptz NOT NULL
);
