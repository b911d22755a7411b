-- +goose Up
ALTER TABLE jetbox.failed_attempt
	ADD COLUMN busy_key text,          -- the message's key, if it was deferred because its handler was busy for that key
	ADD COLUMN retried_at timestamptz; -- when an immediate retry was requested, which a circuit breaker must let through
