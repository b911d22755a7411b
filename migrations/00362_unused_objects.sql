-- +goose Up
-- No daemon of schema 361 or later needs these objects.
DROP FUNCTION IF EXISTS jetbox.cancel_unscheduled(uuid, text[]), jetbox.missing_declarations, jetbox.rank_lines(text, int),
	jetbox.note_unhandled(text, text, text[], text[], interval), jetbox.retry_streamless();
ALTER TABLE jetbox.unhandled DROP COLUMN suggestion;
