-- +goose Up
ALTER TABLE jetbox.inbox_retention
	ADD first_week date; -- the start of the oldest partition that the inbox has ever had, so no earlier ID can have been forgotten

-- An existing inbox began one retention period before the schema was installed. That time is unknown if the database was upgraded
-- from the first release, which leaves the version 1 in jetbox.migration. No database is older than 2026.
INSERT INTO jetbox.inbox_retention (retention, first_week)
SELECT '14 days', least(min(to_date(substr(c.relname, 7), 'YYYYMMDD')), date_trunc('week',
	coalesce((SELECT min(m.tstamp) FROM jetbox.migration m HAVING NOT bool_or(m.version_id = 1)), '2026-01-01') - interval '1 day'
		- greatest((SELECT r.retention FROM jetbox.inbox_retention r), '14 days'))::date)
FROM pg_catalog.pg_class c WHERE c.relnamespace = 'jetbox'::regnamespace AND c.relispartition AND c.relname ~ '^inbox_[0-9]{8}$' HAVING count(*) > 0
ON CONFLICT (only_one) DO UPDATE SET first_week = excluded.first_week;
