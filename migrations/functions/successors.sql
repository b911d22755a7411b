-- The messages behind one that has its turn: a worker takes them from jetbox.waiting, and they need not pass the stream. turns.sql explains
-- that table.

-- leads returns those of ids, each of which has its turn, behind which others wait that take_along may return.
CREATE OR REPLACE FUNCTION jetbox.leads(ids uuid[]) RETURNS SETOF uuid
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
	RETURN QUERY WITH heads AS MATERIALIZED (
		SELECT h.*, row_number() OVER (PARTITION BY h.pattern, h.line) = 1 AS is_first FROM unnest(ids) AS k (id) CROSS JOIN LATERAL (
			SELECT w.message_id, w.pattern, w.line FROM jetbox.waiting w WHERE w.message_id = k.id AND coalesce(w.turn_at IS NOT NULL, false) AND NOT w.alone LIMIT 1) h
		JOIN jetbox.subject s ON s.pattern = h.pattern AND num_nonnulls(s.per_second, s.per_second_per_key) = 0
	)
	SELECT h.message_id FROM (
		SELECT h.message_id, bool_or(CASE WHEN h.is_first THEN EXISTS ( -- once for each line
			SELECT FROM jetbox.waiting w WHERE w.pattern = h.pattern AND w.line = h.line AND w.turn_at IS NULL AND w.due_at <= now() OFFSET 0) END)
			OVER (PARTITION BY h.pattern, h.line) AS leads FROM heads h) h
	WHERE h.leads;
END $$;

-- take_along returns messages that wait behind ids, up to most in all, for a worker that runs them in the transaction in which it runs ids.
-- If each of them went through relay and stream instead, the next one could start only some milliseconds after the COMMIT of the one before
-- it.
--
-- Before the call, each of ids has its turn. The messages behind it have none, so no stream and no other worker has them. The worker runs
-- them one after another behind their head, and they commit together with it or not at all. So they keep their order, and no more of them
-- are at work at once than the head alone. A limit a second would not hold, so its lines are left out.
--
-- A pattern may match subjects of several streams and consumers, and a subject may have moved to another stream since the head was
-- published. The worker may run only what its consumer would get: subjects that the relay gives to the stream now (takes), and that the
-- consumer filters (subjects, also a regular expression). In an ordered line, the first message that does not fit ends the list, because
-- nothing may overtake it. In other lines it is left out.
--
-- singly says for each of ids whether its handler takes one message at a time. One that takes several would exceed at_once, so nothing
-- comes along with it there, unless the line is ordered. Where keys take turns, a turn has at most as many messages as quick says.
CREATE OR REPLACE FUNCTION jetbox.take_along(ids uuid[], singly boolean[], stream text, subjects text, most int, quick int)
RETURNS TABLE (id bigint, head uuid, message_id uuid, subject text, key text, headers text, payload text, payload_bytes bytea, content_type text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
	takes CONSTANT text := (SELECT s.takes FROM jetbox.relay_stream s WHERE s.name = stream);
	may_expire CONSTANT boolean := EXISTS (SELECT FROM jetbox.relay_dropped); -- a stream has a max_age
	bytes CONSTANT int := 8000000 / cardinality(ids) + 100000;
BEGIN
	RETURN QUERY WITH heads AS MATERIALIZED (
		SELECT h.pattern, h.line, (array_agg(h.message_id))[1] AS message_id, min(h.subject) AS subject,
			min(h.subject) ~ takes AND min(h.subject) ~ subjects AS taken, s.ordered AND h.line <> '' AS ordered,
			least(greatest(1, most * count(*) / cardinality(ids)), CASE WHEN s.fair THEN quick END) AS most
		FROM unnest(ids, singly) AS k (id, singly) CROSS JOIN LATERAL (
			SELECT w.pattern, w.line, w.message_id, w.subject FROM jetbox.waiting w WHERE w.message_id = k.id AND coalesce(w.turn_at IS NOT NULL, false) AND NOT w.alone LIMIT 1) h
		JOIN jetbox.subject s ON s.pattern = h.pattern AND num_nonnulls(s.per_second, s.per_second_per_key) = 0
			AND (k.singly OR s.ordered AND h.line <> '' OR num_nonnulls(s.at_once, s.at_once_per_key) = 0)
		GROUP BY h.pattern, h.line, s.ordered, s.fair
	)
	SELECT f.id, h.message_id, f.message_id, f.subject, f.key, f.headers::text, f.payload::text, f.payload_bytes, f.content_type
	FROM heads h CROSS JOIN LATERAL (
		SELECT w.*, bool_and(w.due_at <= now() AND w.turn_at IS NULL AND w.unique_key IS NULL AND NOT w.alone
				AND CASE WHEN may_expire THEN NOT EXISTS (SELECT FROM jetbox.inbox i -- an expired message must not run after newer ones: see take_turns
					WHERE i.message_id = w.message_id AND i.day = jetbox.inbox_day(w.message_id) AND i.ended_as = 'expired' OFFSET 0) ELSE true END
				AND CASE w.subject WHEN h.subject THEN h.taken ELSE w.subject ~ takes AND w.subject ~ subjects END) OVER o
			AND sum(coalesce(octet_length(w.payload::text), 0) + coalesce(octet_length(w.payload_bytes), 0)) OVER o < bytes AS fits
		FROM (SELECT w.* FROM jetbox.waiting w WHERE h.ordered AND w.pattern = h.pattern AND w.line = h.line ORDER BY w.id LIMIT 1 + h.most) w
		WHERE w.message_id <> h.message_id
		WINDOW o AS (ORDER BY w.id)) f
	WHERE f.fits
	UNION ALL
	SELECT f.id, h.message_id, f.message_id, f.subject, f.key, f.headers::text, f.payload::text, f.payload_bytes, f.content_type
	FROM heads h CROSS JOIN LATERAL (
		SELECT w.*, sum(coalesce(octet_length(w.payload::text), 0) + coalesce(octet_length(w.payload_bytes), 0)) OVER (ORDER BY w.due_at, w.id) < bytes AS fits
		FROM (SELECT w.* FROM jetbox.waiting w
			WHERE NOT h.ordered AND w.pattern = h.pattern AND w.line = h.line AND w.turn_at IS NULL AND w.due_at <= now()
			ORDER BY w.due_at, w.id LIMIT h.most FOR UPDATE SKIP LOCKED) w -- another worker has taken it along
		WHERE w.unique_key IS NULL AND NOT w.alone
			AND CASE w.subject WHEN h.subject THEN h.taken ELSE w.subject ~ takes AND w.subject ~ subjects END) f
	WHERE f.fits;
END $$;

-- pass_turn is take_along for a handler that works outside the transaction, so that its messages commit one by one. It ends the turn of a
-- message that is done, as end_turns does, and gives the turn to the next message of the line, if that may run here. The worker gets this
-- message and runs it at once. It is in no stream: carrier, the message that the worker got from the stream, stays unacknowledged in its
-- place. If the worker dies, carrier is delivered again, and end_turns then frees the turn. Where keys take turns, only a young turn is
-- passed on.
CREATE OR REPLACE FUNCTION jetbox.pass_turn(ends uuid, carrier uuid, stream text, subjects text, at_most interval, young boolean)
RETURNS TABLE (id bigint, head uuid, message_id uuid, subject text, key text, headers text, payload text, payload_bytes bytea, content_type text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
	takes CONSTANT text := (SELECT s.takes FROM jetbox.relay_stream s WHERE s.name = stream);
	this record;
	next uuid;
BEGIN
	SELECT w.pattern, w.line, s.ordered AND w.line <> '' AS ordered INTO this
	FROM jetbox.waiting w JOIN jetbox.subject s ON s.pattern = w.pattern AND num_nonnulls(s.per_second, s.per_second_per_key) = 0 AND (young OR NOT s.fair)
	WHERE w.message_id = ends AND coalesce(w.turn_at IS NOT NULL, false);
	PERFORM jetbox.end_turns(ARRAY[ends]);
	IF this.ordered THEN
		SELECT w.message_id INTO next FROM (
			SELECT w.* FROM jetbox.waiting w WHERE w.pattern = this.pattern AND w.line = this.line ORDER BY w.id LIMIT 1) w
		WHERE w.due_at <= now() AND w.turn_at IS NULL;
	ELSIF this.ordered IS NOT NULL THEN
		SELECT w.message_id INTO next FROM jetbox.waiting w
		WHERE w.pattern = this.pattern AND w.line = this.line AND w.turn_at IS NULL AND w.due_at <= now()
		ORDER BY w.due_at, w.id LIMIT 1 FOR UPDATE SKIP LOCKED;
	END IF;
	RETURN QUERY UPDATE jetbox.waiting w SET turn_at = now(), carrier = pass_turn.carrier, carried_until = now() + at_most
	WHERE w.message_id = next AND coalesce(w.turn_at IS NULL AND w.unique_key IS NULL AND NOT w.alone AND w.subject ~ takes AND w.subject ~ subjects, false)
		AND NOT EXISTS (SELECT FROM jetbox.ended(ARRAY[next]))
		AND NOT EXISTS (SELECT FROM jetbox.failed_attempt f WHERE f.message_id = next OFFSET 0)
	RETURNING w.id, pass_turn.carrier, w.message_id, w.subject, w.key, w.headers::text, w.payload::text, w.payload_bytes, w.content_type;
END $$;

-- show_turns puts messages that were taken along into the outbox, from where they get into their stream, unless that is a work queue:
-- for others that read it. The worker's own consumer knows them by then.
CREATE OR REPLACE FUNCTION jetbox.show_turns(ids uuid[], stream text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
	INSERT INTO jetbox.outbox (message_id, subject, key, headers, payload, payload_bytes, content_type, resend, turn, came_from)
	SELECT w.message_id, w.subject, w.key, w.headers, w.payload, w.payload_bytes, w.content_type, true, l.installation, NULL
	FROM jetbox.waiting w CROSS JOIN jetbox.relay_lease l
	WHERE w.message_id = ANY (ids) AND NOT EXISTS (SELECT FROM jetbox.relay_stream s WHERE s.name = stream AND s.queue) ORDER BY w.id;
END $$;

-- part_run has the messages behind ids take their turns one by one: a worker may have died of one of them.
CREATE OR REPLACE FUNCTION jetbox.part_run(ids uuid[], most int) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
	UPDATE jetbox.waiting w SET alone = true WHERE w.message_id = ANY (ARRAY (
		SELECT f.message_id FROM unnest(ids) AS k (id)
		CROSS JOIN LATERAL (SELECT w.pattern, w.line FROM jetbox.waiting w WHERE w.message_id = k.id LIMIT 1) h
		CROSS JOIN LATERAL (
			SELECT f.message_id FROM jetbox.waiting f WHERE f.pattern = h.pattern AND f.line = h.line ORDER BY f.id LIMIT most FOR UPDATE SKIP LOCKED) f
		WHERE h.pattern <> '')) AND NOT w.alone;
END $$;

REVOKE EXECUTE ON FUNCTION jetbox.leads(uuid[]), jetbox.take_along(uuid[], boolean[], text, text, int, int), jetbox.part_run(uuid[], int),
	jetbox.pass_turn(uuid, uuid, text, text, interval, boolean), jetbox.show_turns(uuid[], text) FROM PUBLIC;
GRANT EXECUTE ON FUNCTION jetbox.leads(uuid[]), jetbox.take_along(uuid[], boolean[], text, text, int, int), jetbox.part_run(uuid[], int),
	jetbox.pass_turn(uuid, uuid, text, text, interval, boolean), jetbox.show_turns(uuid[], text) TO jetbox_worker;
