-- Functions for bulk operations on jobs. Package internal/jobfilter selects the jobs.

-- has_fields reports whether each field of payload that is named in paths has the corresponding value. Values are compared as text,
-- and a path separates the names of nested fields with dots.
--
-- The type json can store the escapes for a zero byte and for half of a surrogate pair, but its operators reject them.
-- These escapes are replaced, so that one such payload does not make every search fail.
CREATE OR REPLACE FUNCTION jetbox.has_fields(payload json, paths text[], wanted text[]) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE AS $$
BEGIN
	IF strpos(payload::text, E'\\u') > 0 THEN
		payload := regexp_replace(replace(payload::text, E'\\\\', E'\\u005c'),
			E'\\\\u0000|\\\\ud[89ab]..(?!\\\\ud[c-f])|(?<!\\\\ud[89ab]..)\\\\ud[c-f]..', E'\\\\ufffd', 'gi');
	END IF;
	FOR i IN 1..cardinality(paths) LOOP
		IF payload #>> string_to_array(paths[i], '.') IS DISTINCT FROM wanted[i] THEN
			RETURN false;
		END IF;
	END LOOP;
	RETURN true;
END $$;

-- enqueued_at estimates when a message was enqueued, using the timestamp in its UUIDv7. It is meant for rows that were
-- written some time after the message was enqueued. written_at is the time at which the row was written.
CREATE OR REPLACE FUNCTION jetbox.enqueued_at(id uuid, written_at timestamptz) RETURNS timestamptz
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
	SELECT least(written_at, CASE WHEN get_byte(uuid_send(id), 6) >> 4 = 7
		THEN to_timestamp(('x' || encode(substr(uuid_send(id), 1, 6), 'hex'))::bit(48)::bigint / 1000.0::float8) END)
$$;

-- cancel_many cancels the messages in ids. It does so for all known consumers, and for any others that are named in the
-- argument "consumers". The argument "subjects" holds the subject of each message. The function returns the messages
-- that it cancelled, and omits those that have finished in the meantime.
--
-- The inbox has no partition yet for a message that is scheduled more than two weeks ahead. Such a message is returned
-- with in_inbox set to false, and the caller must record its cancellation in jetbox.operator_action.
CREATE OR REPLACE FUNCTION jetbox.cancel_many(ids uuid[], subjects text[], consumers text[]) RETURNS TABLE (id uuid, in_inbox boolean)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
	names CONSTANT text[] := ARRAY (SELECT c.name FROM jetbox.consumer c UNION SELECT unnest(consumers));
	days CONSTANT date[] := ARRAY (SELECT d.day FROM (SELECT DISTINCT jetbox.inbox_day(k.id) AS day FROM unnest(ids) AS k (id) OFFSET 0) d WHERE jetbox.inbox_covers(d.day));
	cancelled_ids uuid[];
	removed uuid[];
BEGIN
	RETURN QUERY WITH unscheduled AS (DELETE FROM jetbox.scheduled s WHERE s.message_id = ANY (ids) RETURNING s.message_id)
	SELECT DISTINCT u.message_id, false FROM unscheduled u WHERE jetbox.inbox_day(u.message_id) <> ALL (days);

	-- Insert the rows in the same order as workers do, to avoid deadlocks with them.
	WITH written AS (
		INSERT INTO jetbox.inbox AS i (message_id, consumer, day, subject, ended_as, cancelled)
		SELECT k.id, n.name, k.day, k.subject, 'cancelled', true
		FROM (SELECT m.id, m.subject, jetbox.inbox_day(m.id) AS day FROM unnest(ids, subjects) AS m (id, subject) OFFSET 0) k, unnest(names) AS n (name)
		WHERE k.day = ANY (days) AND NOT EXISTS (SELECT FROM jetbox.dead_letter d WHERE d.message_id = k.id OFFSET 0)
		ORDER BY k.id, n.name
		ON CONFLICT DO NOTHING RETURNING i.message_id)
	SELECT coalesce(array_agg(w.message_id), '{}') INTO cancelled_ids
	FROM (SELECT message_id FROM written GROUP BY message_id HAVING count(*) = cardinality(names)) w;

	-- A cancelled message that stayed in these tables would still use up its turn, and so delay other messages.
	WITH unanswered AS (DELETE FROM jetbox.awaited a WHERE a.message_id = ANY (cancelled_ids) RETURNING a.message_id),
		postponed AS (DELETE FROM jetbox.postponed p WHERE p.message_id = ANY (cancelled_ids) RETURNING p.message_id),
		waiting AS (SELECT w.message_id FROM jetbox.waiting w WHERE w.message_id = ANY (cancelled_ids) AND coalesce(w.turn_at IS NULL, false) FOR UPDATE SKIP LOCKED)
	SELECT ARRAY (TABLE unanswered UNION TABLE postponed UNION TABLE waiting) INTO removed;
	PERFORM jetbox.end_turns(removed);
	DELETE FROM jetbox.failed_attempt f WHERE f.message_id = ANY (removed);
	PERFORM jetbox.announce() WHERE removed <> '{}';

	RETURN QUERY SELECT unnest(cancelled_ids), true;
END $$;

REVOKE EXECUTE ON FUNCTION jetbox.cancel_many(uuid[], text[], text[]) FROM PUBLIC;
GRANT EXECUTE ON FUNCTION jetbox.cancel_many(uuid[], text[], text[]), jetbox.has_fields(json, text[], text[]), jetbox.enqueued_at(uuid, timestamptz)
	TO jetbox_api, jetbox_operator;
