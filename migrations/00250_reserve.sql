-- +goose Up
-- The jobs that the ledger counts as published, but that stay in the outbox until their queue has room. See functions/reserve.sql.
CREATE TABLE jetbox.reserve (
	stream     text     NOT NULL,
	seq        bigint   NOT NULL, -- the batch in jetbox.relay_batch
	subject    text     NOT NULL,
	ids        bigint[] NOT NULL, -- the ids of the outbox rows, in order; only the first id is kept once all rows have been published
	n          int      NOT NULL, -- the number of outbox rows in this entry
	size       int      NOT NULL, -- their average size in bytes
	unchecked  boolean  NOT NULL, -- the rows were read again after the stream lost messages, so some of their jobs may have finished
	sent       int      NOT NULL DEFAULT 0, -- how many of the rows have been published
	stream_seq bigint   NOT NULL DEFAULT 0, -- the stream's last sequence number when sent last changed
	PRIMARY KEY (stream, seq, subject)
);
ALTER TABLE jetbox.reserve ALTER ids SET STORAGE EXTERNAL; -- compression would prevent reading only a part of the array
CREATE INDEX reserve_unsent ON jetbox.reserve (stream, seq) WHERE sent < n;

GRANT SELECT, INSERT, UPDATE, DELETE ON jetbox.reserve TO jetbox_relay;
GRANT SELECT ON jetbox.reserve TO jetbox_api, jetbox_operator;
