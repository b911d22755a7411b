-- +goose Up
-- What each handler did in each minute, hour and day. functions/history.sql explains how the rows are written and read.
-- This table replaces jetbox.flow_minute, which only daemons of schema 160 still use.
CREATE TABLE jetbox.history (
	at      timestamptz NOT NULL, -- the start of the period
	done    bigint      NOT NULL,
	failed  int         NOT NULL,
	dead    int         NOT NULL,
	backlog int         NOT NULL, -- the largest sample
	seconds int         NOT NULL, -- the length of the period: 60, 3600 or 86400
	handler text        COLLATE "C" NOT NULL, -- the handler's subject or pattern; empty in the row for all jobs
	-- Two histograms, which share an array to save space. The odd elements count waiting times, and the even ones running times. The
	-- n-th bucket of each ends at 2^(n-1) ms. An empty bucket is NULL, which takes only one bit.
	times   real[]      NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.02);

-- The newest minutes are at the end of this index, where inserts fill its pages. A primary key cannot be descending.
CREATE UNIQUE INDEX history_key ON jetbox.history (seconds DESC, at, handler);
ALTER TABLE jetbox.history REPLICA IDENTITY USING INDEX history_key;

GRANT SELECT ON jetbox.history TO jetbox_api, jetbox_operator;
