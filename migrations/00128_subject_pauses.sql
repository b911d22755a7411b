-- +goose Up
-- The paused subjects. functions/subject_pauses.sql explains how a pause is enforced.
CREATE TABLE jetbox.subject_pause (
	pattern    text        NOT NULL, -- a subject, which may contain wildcards
	key        text        NOT NULL, -- empty if the pause applies to all keys
	holder     text        NOT NULL, -- empty for an operator's pause; a bulk cancellation holds a short pause of its own
	expression text        NOT NULL, -- the value of the column "pattern", converted to a regular expression
	until      timestamptz NOT NULL CHECK (isfinite(until)),
	actor      text        NOT NULL,
	paused_at  timestamptz NOT NULL DEFAULT clock_timestamp(),
	PRIMARY KEY (pattern, key, holder)
);

GRANT SELECT ON jetbox.subject_pause TO jetbox_worker, jetbox_api, jetbox_operator;
GRANT SELECT (stored_at) ON jetbox.postponed TO jetbox_api, jetbox_operator;
