-- +goose Up
-- The state of the schedules that a deployment has removed, in case a rollback restores them.
CREATE TABLE jetbox.former_repeat (
	name       text        PRIMARY KEY,
	paused     boolean     NOT NULL,
	last_at    timestamptz,
	message_id uuid        NOT NULL,
	removed_at timestamptz NOT NULL DEFAULT now()
);
