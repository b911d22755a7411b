-- Events. Publishing an event enqueues an ordinary job for each handler that listens to it, so the relay knows nothing about events.
-- listeners.sql decides which handlers listen.

-- event_route lists where events go. The subject is NULL for a stream that keeps events for other services. Postgres caches only 32
-- regular expressions, so the prefix rules out most listeners before their expression is needed.
CREATE OR REPLACE VIEW jetbox.event_route AS
SELECT l.subject, split_part(split_part(l.pattern, '*', 1), '>', 1) AS prefix,
	'^' || replace(replace(replace(l.pattern, '.', '[.]'), '*', '[^.]+'), '>', '.+') || '$' AS expression
FROM jetbox.listener l
UNION ALL
SELECT NULL AS subject, '' AS prefix, s.takes FROM jetbox.relay_stream s WHERE NOT s.queue;

-- event_job_id returns the ID of the job that an event creates for a handler's subject. The result must never change, because it is how a
-- repeated event is recognized. It keeps the timestamp, the version and the variant of the event's ID, and replaces the rest with a hash.
-- The hash covers the event's subject, so that events with the same ID and different subjects create different jobs.
CREATE OR REPLACE FUNCTION jetbox.event_job_id(event uuid, event_subject text, subject text) RETURNS uuid LANGUAGE sql STABLE PARALLEL SAFE AS $$
	SELECT encode(substr(uuid_send(event), 1, 9) || substr(sha256(uuid_send(event) || convert_to(event_subject || ' ' || subject, 'UTF8')), 1, 7), 'hex')::uuid
$$;

-- event_header returns the header Event-Id or Event-Subject, whose values need no escapes. It does not parse the JSON, which would be slower,
-- and would fail for some headers of dead letters.
CREATE OR REPLACE FUNCTION jetbox.event_header(headers json, name text) RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
	SELECT split_part(split_part(headers::text, '"' || name || '":', 2), '"', 2)
$$;

-- event_id returns the ID of the event that created a job, or NULL. A job that has only inherited or copied an event's headers, such as
-- a next step, does not count: its ID is not the one that the event gives to its subject.
CREATE OR REPLACE FUNCTION jetbox.event_id(id uuid, subject text, headers json) RETURNS uuid LANGUAGE plpgsql STABLE STRICT PARALLEL SAFE AS $$
DECLARE
	event CONSTANT text := jetbox.event_header(headers, 'Event-Id');
BEGIN
	IF translate(event, '123456789abcdef', '000000000000000') <> '00000000-0000-0000-0000-000000000000' THEN -- it is not a UUID
		RETURN NULL;
	END IF;
	RETURN CASE WHEN id = jetbox.event_job_id(event::uuid, jetbox.event_header(headers, 'Event-Subject'), subject) THEN event::uuid END;
END $$;

-- insert_event enqueues a job for each handler that listens to the subject, and the event itself if a stream keeps it. It returns their IDs, or
-- NULL if there are none. The packages for Node and Python also pass their program and its listeners (see unstored_listeners), and whether
-- one of their handlers has the event's subject.
CREATE OR REPLACE FUNCTION jetbox.insert_event(
	subject text, payload json, key text, headers json, message_id uuid,
	payload_bytes bytea DEFAULT NULL, content_type text DEFAULT NULL, came_from uuid DEFAULT NULL,
	program text DEFAULT NULL, listeners jsonb DEFAULT NULL, is_handler boolean DEFAULT false
) RETURNS uuid[] LANGUAGE plpgsql AS $$
DECLARE
	event CONSTANT uuid := coalesce(nullif(message_id, '00000000-0000-0000-0000-000000000000'), jetbox.uuidv7());
	job_headers json := '{"Event-Id":"' || event || '","Event-Subject":' || to_json(subject) || '}';
	unstored text[];
	ids uuid[];
BEGIN
	IF (subject ~ '^[A-Za-z0-9-][A-Za-z0-9_-]*([.][A-Za-z0-9_-]+){0,15}$') IS NOT TRUE THEN -- the outbox only sees the handlers' subjects
		PERFORM jetbox.refuse('subject_is_1_to_16_tokens_of_letters_digits_dash_underscore');
	ELSIF octet_length(subject) > 200 THEN
		PERFORM jetbox.refuse('subject_is_at_most_200_bytes');
	ELSIF headers IS NOT NULL THEN
		job_headers := coalesce(nullif(nullif(headers::jsonb, '[]'), 'null'), '{}') || job_headers::jsonb;
	END IF;
	IF listeners IS NOT NULL THEN
		unstored := ARRAY (SELECT jetbox.unstored_listeners(subject, program, listeners));
	END IF;
	WITH job AS (
		INSERT INTO jetbox.outbox AS o (message_id, subject, key, headers, payload, payload_bytes, content_type, came_from)
		SELECT coalesce(jetbox.event_job_id(event, insert_event.subject, r.subject), event), coalesce(r.subject, insert_event.subject), insert_event.key,
			CASE WHEN r.subject IS NULL THEN insert_event.headers ELSE job_headers END, insert_event.payload, insert_event.payload_bytes, insert_event.content_type,
			coalesce(insert_event.came_from, nullif(current_setting('jetbox.message', true), '')::uuid)
		FROM (SELECT r.subject FROM jetbox.event_route r WHERE CASE WHEN starts_with(insert_event.subject, r.prefix) THEN insert_event.subject ~ r.expression END
			UNION SELECT unnest(unstored) ORDER BY 1) r
		RETURNING o.message_id
	)
	SELECT array_agg(job.message_id) INTO ids FROM job;
	IF ids IS NULL THEN
		IF is_handler OR EXISTS (SELECT FROM jetbox.handler_subjects h WHERE insert_event.subject = ANY (h.subjects)) THEN
			PERFORM jetbox.refuse('subject_of_a_handler_needs_enqueue_instead_of_publish') WHERE NOT jetbox.has_had_listener(subject);
		END IF;
	ELSIF event = message_id THEN
		PERFORM jetbox.admit_ids(ids) WHERE jetbox.id_day(event) NOT IN ('-infinity', (now() AT TIME ZONE 'UTC')::date);
	END IF;
	RETURN ids;
END $$;

CREATE OR REPLACE FUNCTION jetbox.publish(
	subject text, payload json, key text DEFAULT NULL, headers json DEFAULT NULL, message_id uuid DEFAULT NULL,
	payload_bytes bytea DEFAULT NULL, content_type text DEFAULT NULL, came_from uuid DEFAULT NULL
) RETURNS SETOF uuid LANGUAGE plpgsql AS $$
DECLARE
	ids CONSTANT uuid[] := jetbox.insert_event(subject, payload, key, headers, message_id, payload_bytes, content_type, came_from);
BEGIN
	RETURN QUERY SELECT unnest(ids);
END $$;

-- These variants take a jsonb payload, and a key that is not text. See jetbox.enqueue.
CREATE OR REPLACE FUNCTION jetbox.publish(
	subject jetbox.other_text, payload jsonb, key anycompatible DEFAULT NULL::text, headers jsonb DEFAULT NULL, message_id uuid DEFAULT NULL
) RETURNS SETOF uuid LANGUAGE sql AS $$
	SELECT jetbox.publish(subject::text, payload::json, key::text, headers::json, message_id, NULL)
$$;

CREATE OR REPLACE FUNCTION jetbox.publish(subject text, payload json, key anycompatible, headers json DEFAULT NULL, message_id uuid DEFAULT NULL)
RETURNS SETOF uuid LANGUAGE sql AS $$
	SELECT jetbox.publish(subject, payload, key::text, headers, message_id, NULL)
$$;

-- event_jobs returns the other jobs of the event that created a job, as long as the outbox has them. Their IDs begin with the same nine bytes.
CREATE OR REPLACE FUNCTION jetbox.event_jobs(wanted uuid) RETURNS TABLE (id uuid, subject text, at timestamptz)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
	WITH near AS MATERIALIZED (
		SELECT o.message_id, o.subject, o.created_at, coalesce(o.headers ->> 'Event-Id', o.message_id::text) AS event FROM jetbox.outbox o
		WHERE o.message_id BETWEEN (left(wanted::text, 21) || '00-000000000000')::uuid AND (left(wanted::text, 21) || 'ff-ffffffffffff')::uuid
	)
	SELECT n.message_id, n.subject, min(n.created_at) FROM near n
	WHERE n.message_id <> wanted AND n.event IN (SELECT event FROM near WHERE message_id = wanted) GROUP BY 1, 2 ORDER BY 2 LIMIT 100
$$;
