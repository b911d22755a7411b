-- +goose Up
-- A subscription copies the events of another service's stream into this database's outbox. Its position is updated in
-- the transaction that inserts the events, so a failover or a restore rolls back the position and the events together.
-- See outbox/internal/subscription.
CREATE TABLE jetbox.subscription (
	stream          text        PRIMARY KEY,
	declared        boolean     NOT NULL DEFAULT true, -- false if the subscription was removed from the configuration; its position is kept
	created_at      timestamptz NOT NULL DEFAULT clock_timestamp(),

	-- The subscription's position, which is the last message that it has read. incarnation identifies the stream, and is
	-- 0 until the stream has been found.
	incarnation     bigint      NOT NULL DEFAULT 0,
	sequence        bigint      NOT NULL DEFAULT 0,
	stored_at       timestamptz, -- when NATS stored the message at this position; NULL if that message was skipped
	complete_until  timestamptz NOT NULL DEFAULT 'epoch', -- all events that were published before this time have been read
	newest_id_at    timestamptz NOT NULL DEFAULT 'epoch', -- the latest timestamp in the ID of any imported event

	-- These columns describe the events that the subscription has skipped on purpose. If these events are replayed, the
	-- subscription must skip them again. See outbox/internal/subscription/skipped.go.
	subjects        text[]      NOT NULL DEFAULT '{}',
	cutoffs         jsonb       NOT NULL DEFAULT '[]',

	-- What the relay last observed.
	checked_at      timestamptz,
	lag             bigint      NOT NULL DEFAULT 0, -- the number of unread messages
	problem         text, -- why the subscription is not reading
	gap_until       timestamptz, -- the events from complete_until to this time are missing
	gap_accepted    boolean     NOT NULL DEFAULT false -- whether to skip the missing events; reset when reading continues
) WITH (fillfactor = 10);

GRANT SELECT, INSERT, UPDATE ON jetbox.subscription TO jetbox_relay;
GRANT SELECT ON jetbox.subscription TO jetbox_api, jetbox_operator;
GRANT UPDATE (gap_accepted) ON jetbox.subscription TO jetbox_operator;

-- The outbox still has all messages of the stream that were published after this time. A publisher uses this column to
-- tell its subscribers how far back a replay reaches.
ALTER TABLE jetbox.relay_stream ADD COLUMN truncated_until timestamptz NOT NULL DEFAULT now();
ALTER TABLE jetbox.relay_stream ALTER truncated_until SET DEFAULT 'epoch';
GRANT UPDATE (truncated_until) ON jetbox.relay_stream TO jetbox_relay;
