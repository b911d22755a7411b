-- +goose Up
-- A standby relay adds the rules that the leader does not have yet, and holds an advisory lock with this key while it runs. The leader
-- deletes the rule if nobody holds that lock. The column is NULL for all other rules.
ALTER TABLE jetbox.subject ADD COLUMN standby_lock int;
