-- +goose Up
-- The IDs that the inbox treats as if they had no timestamp. See functions/retention.sql.
CREATE TABLE jetbox.pinned_id (
	message_id uuid        PRIMARY KEY,
	needed_at  timestamptz NOT NULL DEFAULT now() -- when the job was last known to be held in Postgres, or was processed
);
CREATE INDEX pinned_id_needed_at ON jetbox.pinned_id (needed_at);

-- The retention that each program has asked for. jetbox.inbox_retention holds the longest.
CREATE TABLE jetbox.retention_request (
	consumer     text        NOT NULL, -- empty for a direct call of maintain_inbox
	subjects     text        NOT NULL, -- a hash, or empty; it tells apart the programs of one consumer
	retention    interval    NOT NULL,
	requested_at timestamptz NOT NULL DEFAULT now(),
	PRIMARY KEY (consumer, subjects)
);
INSERT INTO jetbox.retention_request SELECT '', '', retention FROM jetbox.inbox_retention;

-- Pin the jobs whose partition has already been dropped, if they are known to be unfinished. That excludes events with several
-- readers, one of which may have finished them, and jobs that a worker never checked against the inbox, which may be copies from a replay.
INSERT INTO jetbox.pinned_id (message_id)
SELECT DISTINCT h.message_id FROM (
	SELECT d.message_id, d.subject FROM jetbox.dead_letter d
	WHERE d.attempts > 0 OR d.reason !~ '^(its ID is too old|no worker processed)'
		AND d.died_at < to_timestamp(('x' || left(replace(d.message_id::text, '-', ''), 12))::bit(48)::bigint / 1000) + (SELECT retention FROM jetbox.inbox_retention)
	UNION ALL
	SELECT w.message_id, w.subject FROM jetbox.waiting w
	WHERE w.pattern = '' AND w.unique_key IS NULL AND w.turn_at IS NULL AND w.due_at < 'infinity'
		OR EXISTS (SELECT FROM jetbox.failed_attempt f WHERE f.message_id = w.message_id)) h
WHERE h.message_id::text ~ '^.{14}7.{4}[89ab]' AND h.message_id < (
		SELECT rpad(lpad(to_hex((min(to_date(substr(c.relname, 7), 'YYYYMMDD')) - date '1970-01-01') * 86400000::bigint), 12, '0'), 32, '0')::uuid
		FROM pg_catalog.pg_class c WHERE c.relnamespace = 'jetbox'::regnamespace AND c.relispartition AND c.relname ~ '^inbox_[0-9]{8}$')
	AND EXISTS (SELECT FROM jetbox.relay_stream s WHERE h.subject ~ s.takes AND (s.queue OR (SELECT count(*) FROM jetbox.consumer c WHERE c.stream = s.name) = 1));
