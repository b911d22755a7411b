-- +goose Up
-- No daemon of schema 250 or later needs these objects.
DROP TRIGGER IF EXISTS abandon_reserve ON jetbox.relay_lease;
DROP FUNCTION IF EXISTS jetbox.abandon_reserve(), jetbox.move_payload(uuid, uuid);
