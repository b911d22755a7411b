-- +goose Up
-- A standby relay adds the rules that the leader does not have yet. It stores the key of an advisory lock in this column, and holds the
-- lock while it is running. The leader deletes such a rule if no session holds its lock. The column is NULL for all other rules.
ALTER TABLE jetbox.subject ADD COLUMN standby_lock int;
