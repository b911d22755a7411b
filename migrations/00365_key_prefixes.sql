-- +goose Up
-- The name with which each handler's idempotency keys begin. See key_prefixes in functions/declarations.sql.
CREATE TABLE jetbox.key_prefix (
	program text NOT NULL,
	pattern text NOT NULL, -- the handler's subject
	prefix  text NOT NULL,
	used_at timestamptz NOT NULL, -- when the program last started with this handler
	PRIMARY KEY (program, pattern)
);
INSERT INTO jetbox.key_prefix
SELECT d.program, pattern, d.program, max(d.seen_at) FROM jetbox.worker_handlers d, unnest(d.known) AS pattern WHERE NOT d.fallback GROUP BY 1, 2;
