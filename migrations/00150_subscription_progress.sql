-- +goose Up
-- The holes that a stream had when the subscription began end at holes_until, and the column "expected" is the number of unread
-- messages up to that sequence number. See outbox/internal/subscription/holes.go.
ALTER TABLE jetbox.subscription ADD COLUMN holes_until bigint NOT NULL DEFAULT 0, ADD COLUMN expected bigint NOT NULL DEFAULT 0;

-- Whether the stream carries events for other services. See outbox/internal/ownership/events.go.
ALTER TABLE jetbox.relay_stream ADD COLUMN events boolean NOT NULL DEFAULT false;
GRANT UPDATE (events) ON jetbox.relay_stream TO jetbox_relay;

-- The subjects that subscriptions import, or imported until recently. A work queue keeps accepting a removed subject, so
-- that the events that were already imported can finish.
CREATE TABLE jetbox.imported_subject (
	subject    text PRIMARY KEY,
	stream     text NOT NULL, -- the work queue; empty means the first declared stream
	removed_at timestamptz
);
INSERT INTO jetbox.imported_subject (subject, stream) SELECT DISTINCT unnest(subjects), '' FROM jetbox.subscription WHERE declared;
GRANT SELECT, INSERT, UPDATE, DELETE ON jetbox.imported_subject TO jetbox_relay;
GRANT SELECT ON jetbox.imported_subject TO jetbox_operator;
