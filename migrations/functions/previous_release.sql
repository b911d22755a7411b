-- These functions and views exist only for the daemons of schema 361, which keep running during an upgrade.
-- After the next release, change that number, remove everything below, and drop those objects in a numbered file.
-- The column jetbox.listener.stream is no longer used either. Nor are the table jetbox.retry_request, which forget_paces empties, and
-- the attributes deferred_ago and deferral_error of jetbox.start_fact.

CREATE OR REPLACE FUNCTION jetbox.keyless_line(pattern text, id bigint, subject text, headers text) RETURNS text LANGUAGE sql STABLE AS $$
	SELECT jetbox.keyless_line(pattern, id, subject)
$$;

CREATE OR REPLACE FUNCTION jetbox.deferred(consumer text, consumers text[], subjects text) RETURNS TABLE (id uuid, key text, busy_key text, asleep boolean)
LANGUAGE sql STABLE AS $$
	SELECT f.message_id, m.key, coalesce(f.busy_key, ''), coalesce(f.asleep, f.retry_at > f.failed_at + interval '5 minutes')
	FROM jetbox.failed_attempt f CROSS JOIN LATERAL (
		SELECT w.key FROM jetbox.waiting w WHERE w.message_id = f.message_id AND w.subject ~ $3
		UNION ALL SELECT p.key FROM jetbox.postponed p WHERE p.message_id = f.message_id AND p.consumer = $1 AND p.subject ~ $3 LIMIT 1) m
	WHERE f.consumer = ANY ($2) AND f.kind IN ('deferred', 'blocked') AND f.retry_at > now()
$$;

CREATE OR REPLACE FUNCTION jetbox.has_deferred(consumer text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
	names CONSTANT text[] := jetbox.same_queue(consumer);
BEGIN
	RETURN EXISTS (SELECT FROM jetbox.deferred(consumer, names, ''));
END $$;

CREATE OR REPLACE FUNCTION jetbox.end_deferrals(consumer text, consumers text[], ids uuid[], requested boolean) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
	ids := ARRAY (SELECT f.message_id FROM jetbox.failed_attempt f WHERE f.message_id = ANY (ids) AND f.consumer = ANY (consumers) AND f.kind IN ('deferred', 'blocked')
		FOR UPDATE SKIP LOCKED); -- another worker is waking the locked rows
	UPDATE jetbox.failed_attempt f SET retry_at = now(), retried_at = CASE WHEN requested THEN clock_timestamp() END
	WHERE f.message_id = ANY (ids) AND f.consumer = ANY (consumers) AND f.kind IN ('deferred', 'blocked');
	UPDATE jetbox.postponed p SET due_at = now() WHERE p.message_id = ANY (ids) AND p.consumer = $1;
	WITH woken AS (
		UPDATE jetbox.waiting w SET due_at = now() WHERE w.message_id = ANY (ids) AND w.turn_at IS NULL AND w.due_at > now() AND w.due_at < 'infinity'
		RETURNING w.pattern, w.line)
	INSERT INTO jetbox.waiting_line SELECT DISTINCT pattern, line, now() FROM woken;
	PERFORM jetbox.announce() WHERE ids <> '{}';
END $$;

CREATE OR REPLACE FUNCTION jetbox.wake(consumer text, subjects text, most int, keys text[]) RETURNS int
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
	names CONSTANT text[] := jetbox.same_queue(consumer);
	ids CONSTANT uuid[] := ARRAY (SELECT d.id FROM jetbox.deferred(consumer, names, subjects) d
		WHERE CASE WHEN keys IS NULL THEN d.asleep ELSE d.busy_key = ANY (keys) END ORDER BY d.id LIMIT most);
BEGIN
	PERFORM jetbox.end_deferrals(consumer, names, ids, keys IS NOT NULL);
	RETURN cardinality(ids);
END $$;

CREATE OR REPLACE FUNCTION jetbox.probe(consumer text, subjects text, most int, requested boolean) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
	names CONSTANT text[] := jetbox.same_queue(consumer);
BEGIN
	PERFORM jetbox.end_deferrals(consumer, names, ARRAY (
		SELECT d.id FROM (SELECT * FROM jetbox.deferred(consumer, names, subjects) d WHERE d.busy_key = '' AND (requested OR d.asleep) ORDER BY d.id DESC LIMIT 10000) d
		ORDER BY row_number() OVER (PARTITION BY d.key ORDER BY random()) + random() LIMIT most), requested);
END $$;

CREATE OR REPLACE FUNCTION jetbox.retry_requests(ids uuid[], subjects text[], keys text[]) RETURNS TABLE (id uuid, age interval)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
	RETURN QUERY SELECT k.id, clock_timestamp() - max(r.at) FROM unnest(ids, subjects, keys) AS k (id, subject, key) CROSS JOIN LATERAL (
		SELECT r.pattern, max(r.requested_at) AS at FROM jetbox.retry_request r
		WHERE r.key = ANY (ARRAY['', k.key]) AND r.requested_at < clock_timestamp() GROUP BY r.pattern) r
	WHERE jetbox.matches(k.subject, ARRAY[r.pattern]) GROUP BY k.id;
END $$;
