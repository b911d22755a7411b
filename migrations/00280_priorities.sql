-- +goose Up
-- The priorities of waiting jobs. See functions/priorities.sql.
-- The locks delay the relay and the workers while the index is rebuilt, but enqueuing does not use these tables.
LOCK TABLE jetbox.waiting, jetbox.waiting_line;
ALTER TABLE jetbox.waiting ADD COLUMN priority smallint NOT NULL DEFAULT 0; -- a copy of the header Job-Priority
DROP INDEX jetbox.waiting_due;
CREATE INDEX waiting_due ON jetbox.waiting (era, pattern, line, priority, due_at, id) WHERE turn_at IS NULL;
CREATE INDEX waiting_prioritized ON jetbox.waiting (era, pattern, due_at) WHERE priority <> 0;

-- Only rank_lines sets these two columns.
ALTER TABLE jetbox.waiting_line
	ADD COLUMN priority smallint,    -- the highest priority among the line's due jobs
	ADD COLUMN since    timestamptz; -- the entry's original look_at
CREATE UNIQUE INDEX waiting_line_ranked ON jetbox.waiting_line (era, pattern, line) WHERE priority IS NOT NULL;
CREATE INDEX waiting_line_rank ON jetbox.waiting_line (era, pattern, priority DESC, since) WHERE priority IS NOT NULL;
