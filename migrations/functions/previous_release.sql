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

DROP FUNCTION IF EXISTS jetbox.postpone(uuid[], text[], text[], text[], text[], bytea[], text[], text[], interval[]),
	jetbox.postpone(text, uuid[], text[], text[], text[], text[], bytea[], text[], text[], bigint[], timestamptz[], interval[]);
CREATE OR REPLACE FUNCTION jetbox.postpone(consumer text, ids uuid[], subjects text[], keys text[], headers text[], payloads text[], bytes bytea[], content_types text[],
	streams text[], seqs bigint[], stored timestamptz[], delays interval[], own_after interval DEFAULT '5 minutes') RETURNS SETOF uuid
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_column
DECLARE
	began CONSTANT timestamptz := clock_timestamp();
BEGIN
	RETURN QUERY WITH m AS MATERIALIZED (
		SELECT m.*, began + m.delay AS due_at, EXISTS (
			SELECT FROM jetbox.relay_stream s WHERE s.queue AND s.name = m.stream AND m.subject ~ s.takes
				AND EXISTS (SELECT FROM jetbox.relay_lease l WHERE l.renewed_at > now() - interval '2 minutes')) AS by_relay -- without a running relay, the message would never be republished
		FROM unnest(ids, subjects, keys, headers, payloads, bytes, content_types, streams, seqs, stored, delays)
			AS m (id, subject, key, header, payload, body, content_type, stream, seq, stored_at, delay)
	), kept AS (
		INSERT INTO jetbox.waiting (id, message_id, pattern, line, subject, key, headers, payload, payload_bytes, content_type, due_at)
		SELECT m.place, m.id, '', '', m.subject, nullif(m.key, ''), m.header::json, m.payload::json, m.body, nullif(m.content_type, ''), m.due_at
		FROM (SELECT nextval('jetbox.outbox_id_seq') AS place, m.* FROM m WHERE m.by_relay ORDER BY m.seq) m ORDER BY m.id -- the new IDs preserve the stream order
		ON CONFLICT (message_id) DO NOTHING
		RETURNING message_id, due_at
	), looks AS (
		INSERT INTO jetbox.waiting_line SELECT DISTINCT '', '', due_at FROM kept
	), own AS (
		INSERT INTO jetbox.postponed AS p (message_id, consumer, due_at, stream, stream_seq, stored_at, subject, key, headers, payload, payload_bytes, content_type)
		SELECT m.id, postpone.consumer, m.due_at, m.stream, m.seq, m.stored_at, m.subject, nullif(m.key, ''), m.header::json, m.payload::json, m.body, nullif(m.content_type, '')
		FROM m WHERE NOT m.by_relay AND (m.delay > own_after
			OR EXISTS (SELECT FROM jetbox.postponed p WHERE p.message_id = m.id AND p.consumer = postpone.consumer OFFSET 0)) ORDER BY m.id
		ON CONFLICT (message_id, consumer) DO UPDATE SET due_at = excluded.due_at, parked_for = NULL WHERE p.subject = excluded.subject -- a twin stays in NATS
		RETURNING message_id)
	SELECT message_id FROM kept UNION ALL SELECT message_id FROM own;
	PERFORM jetbox.announce() WHERE '1 minute' > ANY (delays); -- an idle relay polls only once per minute
END $$;

CREATE OR REPLACE FUNCTION jetbox.take_postponed(consumer text, most int) RETURNS SETOF jetbox.postponed
LANGUAGE sql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
	UPDATE jetbox.postponed p SET due_at = clock_timestamp() + interval '10 minutes', parked_for = NULL
	WHERE p.consumer = take_postponed.consumer AND p.message_id = ANY (ARRAY (
		SELECT d.message_id FROM jetbox.postponed d WHERE d.consumer = take_postponed.consumer AND d.due_at <= clock_timestamp()
		ORDER BY d.due_at LIMIT most FOR UPDATE SKIP LOCKED))
	RETURNING p.*
$$;

CREATE OR REPLACE FUNCTION jetbox.take_postponed(consumer text, most int, subjects text) RETURNS SETOF jetbox.postponed
LANGUAGE sql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
	UPDATE jetbox.postponed SET consumer = $1 WHERE ctid = ANY (ARRAY (
		SELECT o.ctid FROM jetbox.postponed o WHERE o.consumer = ANY (array_remove((SELECT jetbox.same_queue($1)), $1)) AND o.due_at <= clock_timestamp() AND o.subject ~ $3
			AND NOT EXISTS (SELECT FROM jetbox.postponed twin WHERE twin.message_id = o.message_id AND twin.consumer <> o.consumer AND (twin.consumer = $1 OR twin.ctid < o.ctid))
		LIMIT most FOR UPDATE SKIP LOCKED));
	SELECT * FROM jetbox.take_postponed($1, $2)
$$;

CREATE OR REPLACE FUNCTION jetbox.pass_turn(ends uuid, carrier uuid, stream text, subjects text, at_most interval, young boolean)
RETURNS TABLE (id bigint, head uuid, message_id uuid, subject text, key text, headers text, payload text, payload_bytes bytea, content_type text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
BEGIN
	RETURN QUERY SELECT p.id, p.head, p.message_id, p.subject, p.key, p.headers, p.payload, p.payload_bytes, p.content_type
	FROM jetbox.pass_turn(NULL, ends, carrier, stream, subjects, at_most, young) p;
END $$;
