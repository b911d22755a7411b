-- +goose Up
-- This table has a row if this database is a copy, and has detected that its original was running. See functions/copies.sql.
CREATE TABLE jetbox.copy (
	place    text PRIMARY KEY, -- the copy's own cluster and database, so that a dump of the copy does not inherit the row
	original text NOT NULL     -- the original's cluster and database, as jetbox.owner returns them
);

GRANT SELECT, DELETE ON jetbox.copy TO jetbox_operator;
