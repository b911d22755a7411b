-- +goose Up
-- A copy of a database that has seen its original running has a row here. See functions/copies.sql.
CREATE TABLE jetbox.copy (
	place    text PRIMARY KEY, -- the copy's own cluster and database, so that a dump of the copy does not inherit the row
	original text NOT NULL     -- the original's place, as jetbox.owner returns it
);

GRANT SELECT, DELETE ON jetbox.copy TO jetbox_operator;
