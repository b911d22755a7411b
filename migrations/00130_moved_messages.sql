-- +goose Up
-- moved_xid is set in the ledger rows of a stream that takes over messages from other streams. It is the oldest
-- transaction whose messages may be among them.
ALTER TABLE jetbox.relay_batch ADD COLUMN moved_xid xid8;
CREATE INDEX relay_batch_moved ON jetbox.relay_batch (stream, seq) WHERE moved_xid IS NOT NULL;
