-- +goose Up
-- The subjects of the stream in NATS, or NULL if no relay has recorded them yet.
ALTER TABLE jetbox.relay_stream ADD COLUMN accepts text[];
GRANT UPDATE (accepts) ON jetbox.relay_stream TO jetbox_relay;
