-- +goose Up
-- The last epoch whose leader announced itself with the advisory lock that jetbox.live_broker checks. Processes built
-- for schema version 96 do not set this column.
ALTER TABLE jetbox.broker ADD COLUMN locked_epoch bigint NOT NULL DEFAULT 0;

-- The token in jetbox.broker has every permission on the embedded NATS server, so only relays may read it. The other roles
-- get tokens with fewer permissions from the view jetbox.live_broker.
REVOKE SELECT, UPDATE ON jetbox.broker FROM jetbox_worker, jetbox_api;
GRANT SELECT (only_one, epoch, owner, url, certificate, cut_off, locked_epoch) ON jetbox.broker TO jetbox_worker, jetbox_api, jetbox_operator;
GRANT UPDATE (cut_off) ON jetbox.broker TO jetbox_worker;
