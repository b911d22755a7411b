-- +goose Up
-- The state that is needed to enforce a rule at the moment when a message starts. functions/rules.sql and functions/rates.sql explain it.
ALTER TABLE jetbox.subject
	ADD COLUMN version   bigint NOT NULL DEFAULT 0, -- changes whenever the rule does
	ADD COLUMN unstarted int    NOT NULL DEFAULT 0; -- the rate-limited turns that had not started when the relay last counted them
ALTER TABLE jetbox.waiting_pace ADD COLUMN unstarted int NOT NULL DEFAULT 0;

LOCK TABLE jetbox.waiting;
ALTER TABLE jetbox.waiting
	ADD COLUMN rule_version bigint NOT NULL DEFAULT 0,      -- the version of the rule under which the message got its turn
	ADD COLUMN unstarted    boolean NOT NULL DEFAULT false; -- the turn is rate-limited, and no consumer has started the message
CREATE INDEX waiting_unstarted ON jetbox.waiting (pattern, line) WHERE turn_at IS NOT NULL AND unstarted;

-- The rules whose change has not been applied to all of jetbox.waiting yet, and the last row that has been checked since.
CREATE TABLE jetbox.rule_change (
	id         bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
	pattern    text   NOT NULL,
	at_pattern text   NOT NULL COLLATE "C" DEFAULT '',
	at_line    text   NOT NULL COLLATE "C" DEFAULT '',
	at_id      bigint NOT NULL DEFAULT -1
);
