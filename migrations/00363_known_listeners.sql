-- +goose Up
-- Every listener that has ever been stored. It has ended if jetbox.listener no longer has it. See functions/listeners.sql.
CREATE TABLE jetbox.known_listener (
	subject text NOT NULL,
	pattern text NOT NULL,
	declared_at timestamptz NOT NULL, -- when a migration last stored it, or a process that has it last started
	PRIMARY KEY (subject, pattern)
);
INSERT INTO jetbox.known_listener SELECT DISTINCT subject, pattern, now() FROM jetbox.listener;

-- When the process started. Unlike "since", it does not depend on other processes.
ALTER TABLE jetbox.worker_handlers ADD COLUMN started_at timestamptz;

-- A program that has only handlers needs a row too, so that it can be retired. Relays treat a row with these defaults like a missing row.
ALTER TABLE jetbox.program ALTER schedules SET DEFAULT '{}', ALTER rules SET DEFAULT '{}', ALTER streams SET DEFAULT 'stream JOBS [jobs.>]',
	ALTER started_at SET DEFAULT 'epoch';
INSERT INTO jetbox.program (name, from_worker)
SELECT program, true FROM jetbox.worker_handlers WHERE NOT fallback AND known <> '{}' UNION SELECT program, true FROM jetbox.listener WHERE stream <> ''
ON CONFLICT DO NOTHING;
