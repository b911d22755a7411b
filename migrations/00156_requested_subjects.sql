-- +goose Up
-- The subjects that standby relays have asked the leader to import. See outbox/internal/subscription/requests.go.
ALTER TABLE jetbox.subscription ADD COLUMN requested text[] NOT NULL DEFAULT '{}';
