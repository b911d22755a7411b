-- +goose Up
-- The indexes that order waiting messages begin with an era, so that scans can skip dead rows that VACUUM cannot remove yet.
-- See functions/eras.sql.
CREATE TABLE jetbox.waiting_era (
	era        bigint PRIMARY KEY, -- the table has one row
	size_start bigint NOT NULL     -- the size in bytes of jetbox.waiting and jetbox.waiting_line when the era began
);
INSERT INTO jetbox.waiting_era VALUES (0, 0);

ALTER TABLE jetbox.waiting ADD COLUMN era bigint NOT NULL DEFAULT 0;
ALTER TABLE jetbox.waiting_line ADD COLUMN era bigint NOT NULL DEFAULT 0;

DROP INDEX jetbox.waiting_order, jetbox.waiting_due, jetbox.waiting_turn, jetbox.waiting_unstarted, jetbox.waiting_line_look_at;
CREATE INDEX waiting_order ON jetbox.waiting (era, pattern, line, id);
CREATE INDEX waiting_due ON jetbox.waiting (era, pattern, line, due_at, id) WHERE turn_at IS NULL;
CREATE INDEX waiting_turn ON jetbox.waiting (era, pattern, line) WHERE turn_at IS NOT NULL;
CREATE INDEX waiting_unstarted ON jetbox.waiting (era, pattern, line) WHERE turn_at IS NOT NULL AND unstarted;
CREATE INDEX waiting_line_look_at ON jetbox.waiting_line (era, pattern, look_at);
