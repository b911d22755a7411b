-- +goose Up
-- moved_xid is set in the ledger rows that announce or complete a move of messages from other streams. It is the ID of
-- the oldest transaction that may have enqueued one of the messages moved from a work queue.
ALTER TABLE jetbox.relay_batch ADD COLUMN moved_xid xid8;
CREATE INDEX relay_batch_moved ON jetbox.relay_batch (stream, seq) WHERE moved_xid IS NOT NULL;
