-- +goose Up
-- No daemon of schema 201 or later uses these objects.
DROP FUNCTION IF EXISTS jetbox.pauses(text, text), jetbox.set_pause(text, text, timestamptz, text[]), jetbox.adopt_pause(text, text, timestamptz, text[]),
	jetbox.unhandled_pause(text, text), jetbox.pause_subjects(jetbox.consumer);
DROP TABLE jetbox.flow_minute;

-- An earlier migration grants this together with flow_minute. That statement now fails when it is repeated for roles that are created later.
GRANT SELECT ON jetbox.daemon TO jetbox_api, jetbox_operator;
