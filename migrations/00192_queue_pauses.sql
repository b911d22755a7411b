-- +goose Up
-- A queue's pause is a row of jetbox.subject_pause in which these columns are set. functions/pauses.sql explains such rows.
ALTER TABLE jetbox.subject_pause ADD COLUMN stream text, ADD COLUMN consumer text, ADD COLUMN subjects text[];

-- Whether the worker stops fetching when Postgres says that its queue is paused. It is NULL for workers of schema 160.
ALTER TABLE jetbox.worker_handlers ADD COLUMN reads_pauses boolean;

-- The pause of a removed queue is kept only for the subjects that no other queue has been running since.
INSERT INTO jetbox.subject_pause (pattern, key, holder, expression, until, actor, paused_at, stream, consumer, subjects)
SELECT c.stream || ' ' || c.name, '', CASE WHEN c.queue THEN 'queue' ELSE 'consumer' END,
	CASE WHEN c.queue THEN '^(' || replace(replace(replace(array_to_string(s.subjects, '|'), '.', '[.]'), '*', '[^.]+'), '>', '.+') || ')$' ELSE '^$' END,
	least(c.paused_until, now() + interval '100 years'), coalesce(a.actor, 'an operator'), coalesce(a.at, now()), c.stream, c.name, s.subjects
FROM jetbox.consumer c
CROSS JOIN LATERAL (SELECT coalesce(
	(SELECT array_agg(DISTINCT h) FROM jetbox.worker_handlers d, unnest(d.handled) h WHERE (d.stream, d.consumer) = (c.stream, c.name)),
	(SELECT array_agg(h) FROM unnest(c.has_handled) h WHERE c.queue AND h <> '>' AND NOT EXISTS (
		SELECT FROM jetbox.worker_handlers d, unnest(d.known) k WHERE h ~ ('^' || replace(replace(replace(k, '.', '[.]'), '*', '[^.]+'), '>', '.+') || '$'))),
	CASE WHEN c.has_handled = '{>}' THEN coalesce(c.filters, '{>}') END -- workers of schema 130 did not record their subjects
	) AS subjects) s
LEFT JOIN LATERAL (
	SELECT a.actor, a.at FROM (SELECT * FROM jetbox.operator_action ORDER BY id DESC LIMIT 1000) a WHERE a.action = 'pause' AND a.consumer = c.name ORDER BY a.id DESC LIMIT 1) a ON true
WHERE c.paused_until > now() AND s.subjects IS NOT NULL AND c.stream NOT IN (SELECT name FROM jetbox.former_stream);

-- Relays of schema 160 would otherwise keep applying this column to NATS.
UPDATE jetbox.consumer SET paused_until = NULL WHERE paused_until IS NOT NULL;
