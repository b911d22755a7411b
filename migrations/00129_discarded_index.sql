-- +goose Up
-- Each time that the relay starts to publish to a stream, it looks up its own dead letters that have been discarded
-- (jetbox.discarded_rows). Without this index, it would scan the whole audit log.
CREATE INDEX operator_action_relay_discards ON jetbox.operator_action (message_id) WHERE action = 'discard' AND consumer = '$relay';
