-- +goose Up
-- The payloads that operators have corrected. A worker uses this payload for every copy of the job, so a replay of an older row cannot
-- bring the old payload back.
CREATE TABLE jetbox.correction (
	message_id   uuid        PRIMARY KEY,
	body         text        NOT NULL, -- JSON, or the reference to a large payload
	content_type text        NOT NULL,
	corrected_at timestamptz NOT NULL DEFAULT clock_timestamp()
);
GRANT SELECT ON jetbox.correction TO jetbox_worker;
