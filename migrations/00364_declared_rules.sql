-- +goose Up
-- The sets of rules that running processes declare. See functions/rules_merge.sql.
CREATE TABLE jetbox.declared_rules (
	lock  int PRIMARY KEY, -- a hash of the rules; each process that declares them holds a shared advisory lock with this key
	rules jsonb NOT NULL,  -- the rules by pattern
	until timestamptz      -- renewed by a process behind a pooler, which cannot hold a lock
);

-- The rule's own settings, while the stricter settings of a running process replace them.
ALTER TABLE jetbox.subject ADD COLUMN unmerged jsonb;
