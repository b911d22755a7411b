-- Stragglers are unfinished messages in a partition of the outbox that is due to be truncated. They stay in the outbox, because it is
-- the only place from which the relay can publish them again. outbox/internal/repair/stragglers.go finds them.

-- compact_outbox truncates a partition and writes the given rows back unchanged. They keep their id and xid, so the relay still regards
-- them as published, and a rewind finds them in their original order. The caller holds the partition's ACCESS EXCLUSIVE lock.
--
-- TRUNCATE is not MVCC-safe: a transaction with an older snapshot sees an empty table. pg_dump takes its snapshot just before it locks
-- the tables, and would omit the stragglers. So the function fails with lock_not_available while pg_dump is connected.
CREATE OR REPLACE FUNCTION jetbox.compact_outbox(child int, ids bigint[], xids xid8[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
DECLARE
	name CONSTANT regclass := format('jetbox.outbox_%s', child);
	stragglers jetbox.outbox[];
BEGIN
	EXECUTE format('SELECT ARRAY (SELECT o FROM jetbox.outbox o WHERE ((o.id >> 24) & 7) = %s AND o.xid = ANY ($1) AND o.id = ANY ($2) ORDER BY o.id)', child)
	INTO stragglers USING xids, ids;
	EXECUTE format('TRUNCATE %s', name);
	PERFORM set_config('jetbox.adopting', 'on', true); -- check_message accepted these rows once, and its rules may have changed since
	INSERT INTO jetbox.outbox SELECT * FROM unnest(stragglers);
	PERFORM set_config('jetbox.adopting', 'off', true);
	PERFORM jetbox.summarize_outbox(child, 0), pg_stat_clear_snapshot();
	IF EXISTS (SELECT FROM pg_stat_activity a WHERE a.datname = current_database() AND a.application_name ~ '^pg_dump') THEN
		RAISE lock_not_available USING MESSAGE = 'pg_dump is running';
	END IF;
END $$;

REVOKE EXECUTE ON FUNCTION jetbox.compact_outbox(int, bigint[], xid8[]) FROM PUBLIC;
GRANT EXECUTE ON FUNCTION jetbox.compact_outbox(int, bigint[], xid8[]) TO jetbox_relay;
