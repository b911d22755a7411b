-- Jobs that are waiting for their next attempt. inbox/internal/retries is the worker's side.
--
-- A failed job is acknowledged in NATS, and waits in Postgres:
--
--   jetbox.waiting     on a work queue that a relay serves. The relay gives the job its turn when it is due, under its rule if it has one.
--   jetbox.postponed   on any other stream, where publishing the job again would deliver it to every consumer. Also if no relay is
--                      running, unless the job has a rule, which only the relay can enforce.
--
-- The row names a lane, which is the stream, a space, and the handler's subject, so it follows a handler to another queue. Workers fetch the due jobs of each lane directly, so
-- retries and first attempts never wait behind each other in the stream. A row of jetbox.waiting that has no lane, such as that of a
-- snoozed job, is published when it gets its turn.
--
-- A fetched job is leased to its worker, which keeps renewing the lease. If the lease expires, another worker fetches the job, and treats
-- it like a message that NATS has redelivered. In jetbox.waiting, fetch_at gives the state of a row that has a lane and its turn:
--
--   '-infinity'   waits for a worker
--   a time        is leased until then, or has been returned with that delay if leased_by is NULL
--   'infinity'    has been published, because no worker polls its lane

-- retry_time returns when a job that has failed at the given time is due. All but the shortest delays end on a tenth of a second, so that
-- the relay gives turns to many retries at a time.
CREATE OR REPLACE FUNCTION jetbox.retry_time(failed_at timestamptz, delay interval) RETURNS timestamptz LANGUAGE sql STABLE AS $$
	SELECT CASE WHEN delay < '500 ms' THEN failed_at + delay ELSE date_bin('100 ms', failed_at + delay + interval '100 ms', timestamptz '2000-01-01 00:00+00') END
$$;

-- store_retries stores jobs without a turn until their next attempt, and returns the IDs of those that it has stored. In jetbox.waiting, only
-- the jobs for which retries is true get their lane.
CREATE OR REPLACE FUNCTION jetbox.store_retries(consumer text, ids uuid[], subjects text[], keys text[], headers text[], payloads text[], bytes bytea[], content_types text[],
	streams text[], seqs bigint[], stored timestamptz[], delays interval[], lanes text[], retries boolean[]) RETURNS SETOF uuid
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_column
DECLARE
	began CONSTANT timestamptz := clock_timestamp();
	this_era CONSTANT bigint := jetbox.current_era();
BEGIN
	RETURN QUERY WITH m AS MATERIALIZED (
		SELECT m.*, jetbox.retry_time(began, m.delay) AS due_at, EXISTS (
			SELECT FROM jetbox.relay_stream s WHERE s.queue AND s.name = m.stream AND m.subject ~ s.takes
				AND (EXISTS (SELECT FROM jetbox.relay_lease l WHERE l.renewed_at > now() - interval '2 minutes')
					OR jetbox.matches(m.subject, ARRAY (SELECT r.pattern FROM jetbox.subject r)))
				AND NOT EXISTS (SELECT FROM jetbox.postponed p WHERE p.message_id = m.id AND p.consumer = store_retries.consumer OFFSET 0)) AS by_relay
		FROM unnest(ids, subjects, keys, headers, payloads, bytes, content_types, streams, seqs, stored, delays, lanes, retries)
			AS m (id, subject, key, header, payload, body, content_type, stream, seq, stored_at, delay, lane, is_retry)
	), kept AS (
		INSERT INTO jetbox.waiting (era, id, message_id, pattern, line, subject, key, headers, payload, payload_bytes, content_type, due_at, lane)
		SELECT this_era, m.place, m.id, '', '', m.subject, nullif(m.key, ''), m.header::json, m.payload::json, m.body, nullif(m.content_type, ''), m.due_at,
			CASE WHEN m.is_retry THEN m.lane END
		FROM (SELECT nextval('jetbox.outbox_id_seq') AS place, m.* FROM m WHERE m.by_relay ORDER BY m.seq) m ORDER BY m.id -- the new IDs preserve the stream order
		ON CONFLICT (message_id) DO NOTHING
		RETURNING message_id, due_at
	), looks AS (
		INSERT INTO jetbox.waiting_line (era, pattern, line, look_at) SELECT DISTINCT this_era, '', '', due_at FROM kept
	), own AS (
		INSERT INTO jetbox.postponed AS p (message_id, consumer, due_at, stream, stream_seq, stored_at, subject, key, headers, payload, payload_bytes, content_type, lane)
		SELECT m.id, store_retries.consumer, m.due_at, m.stream, m.seq, m.stored_at, m.subject, nullif(m.key, ''), m.header::json, m.payload::json, m.body,
			nullif(m.content_type, ''), m.lane
		FROM m WHERE NOT m.by_relay ORDER BY m.id
		ON CONFLICT (message_id, consumer) DO UPDATE SET due_at = excluded.due_at, lane = excluded.lane, parked_for = NULL, leased_by = NULL
		WHERE p.subject = excluded.subject -- a twin stays in NATS
		RETURNING message_id)
	SELECT message_id FROM kept UNION ALL SELECT message_id FROM own;
	PERFORM jetbox.announce() WHERE '1 minute' > ANY (delays); -- an idle relay polls only once per minute
END $$;

-- any_retries is a cheap check of whether fetch_retries has anything to do for a consumer, and whether that may change soon.
CREATE OR REPLACE FUNCTION jetbox.any_retries(consumer_name text, stream_name text, OUT any_due boolean, OUT any_waits boolean)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
	any_due := jetbox.next_lane(stream_name, '') IS NOT NULL
		OR EXISTS (SELECT FROM jetbox.postponed p WHERE p.consumer = ANY (jetbox.same_queue(consumer_name)) AND p.due_at <= now());
	any_waits := any_due OR EXISTS (SELECT FROM jetbox.postponed p WHERE p.consumer = consumer_name) OR EXISTS (SELECT FROM jetbox.live_waiting);
END $$;

-- next_lane returns the first lane after "after" in which a job of jetbox.waiting has its turn, or NULL. If stream_name is not NULL, it
-- considers only that stream's lanes.
CREATE OR REPLACE FUNCTION jetbox.next_lane(stream_name text, after text) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
	RETURN (SELECT w.lane FROM jetbox.live_waiting w
		WHERE w.turn_at IS NOT NULL AND w.lane > greatest(after COLLATE "C", stream_name || ' ') AND w.lane < coalesce(stream_name || '!', chr(127)) ORDER BY w.lane LIMIT 1);
END $$;

-- fetch_retries leases due jobs to a worker: for each of lanes, up to the number in rooms, and about 8 MB from each table.
--
--   reclaim    whether to take over jobs whose lease has expired
--   adopt      whether to call adopt_postponed
--   subjects   a regular expression for the subjects that the worker's queue receives
--   lanes      includes '', which stands for the jobs in jetbox.postponed that are not in the worker's other lanes
--
-- turn is '' for a job from jetbox.postponed. was_leased says that the job's previous lease has expired.
CREATE OR REPLACE FUNCTION jetbox.fetch_retries(consumer_name text, stream_name text, worker uuid, lease interval, reclaim boolean, adopt boolean, subjects text, lanes text[], rooms int[])
RETURNS TABLE (lane text, message_id uuid, subject text, key text, headers text, payload text, payload_bytes bytea, content_type text,
	turn text, has_rule boolean, was_leased boolean, stream text, stream_seq bigint, stored_at timestamptz)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_column
DECLARE
	max_bytes CONSTANT int := 8000000;
	this text COLLATE "C" := jetbox.next_lane(stream_name, '');
	room int;
	ids uuid[];
	expired uuid[];
	moved uuid[];
BEGIN
	PERFORM jetbox.current_era() WHERE this IS NOT NULL; -- rows are locked below
	WHILE this IS NOT NULL LOOP
		room := rooms[array_position(lanes, this)];
		IF room IS NOT NULL AND NOT EXISTS (SELECT FROM jetbox.retry_lane l WHERE l.lane = this AND l.polled_at BETWEEN now() - interval '2 seconds' AND clock_timestamp()) THEN
			INSERT INTO jetbox.retry_lane VALUES (this, now()) ON CONFLICT (lane) DO UPDATE SET polled_at = excluded.polled_at;
		END IF;
		SELECT array_agg(w.message_id) FILTER (WHERE w.is_ours AND w.bytes_before < max_bytes), array_agg(w.message_id) FILTER (WHERE w.leased_by IS NOT NULL),
			array_agg(w.message_id) FILTER (WHERE NOT w.is_ours) INTO ids, expired, moved
		FROM (SELECT w.*, w.subject ~ subjects AS is_ours, sum(w.size) OVER (ROWS UNBOUNDED PRECEDING) - w.size AS bytes_before FROM (
			SELECT w.message_id, w.leased_by, w.subject, coalesce(octet_length(w.payload::text), 0) + coalesce(octet_length(w.payload_bytes), 0) AS size
			FROM jetbox.live_waiting w WHERE w.lane = this AND w.turn_at IS NOT NULL AND w.fetch_at <= now() AND (reclaim OR w.leased_by IS NULL)
			ORDER BY w.fetch_at DESC, w.due_at LIMIT coalesce(room, 0) FOR UPDATE SKIP LOCKED) w) w;
		PERFORM jetbox.publish_retries(moved) WHERE moved IS NOT NULL;
		RETURN QUERY WITH leased AS (UPDATE jetbox.waiting w SET fetch_at = clock_timestamp() + lease, leased_by = worker WHERE w.message_id = ANY (ids) RETURNING w.*)
		SELECT this::text COLLATE "default", w.message_id, w.subject, w.key, w.headers::text, w.payload::text, w.payload_bytes, w.content_type,
			(SELECT l.installation::text FROM jetbox.relay_lease l), w.pattern <> '', (w.message_id = ANY (expired)) IS TRUE, stream_name, 0::bigint, w.turn_at
		FROM leased w ORDER BY w.priority DESC, w.due_at, w.id;
		this := jetbox.next_lane(stream_name, this);
	END LOOP;

	IF adopt THEN
		PERFORM jetbox.adopt_postponed(consumer_name, subjects);
	END IF;
	FOR this IN WITH RECURSIVE known (lane) AS (
		SELECT min(p.lane) FROM jetbox.postponed p WHERE p.consumer = consumer_name
		UNION ALL SELECT (SELECT min(p.lane) FROM jetbox.postponed p WHERE p.consumer = consumer_name AND p.lane > k.lane) FROM known k WHERE k.lane IS NOT NULL)
		SELECT k.lane FROM known k WHERE k.lane IS NOT NULL
	LOOP
		room := rooms[coalesce(array_position(lanes, this), array_position(lanes, ''))];
		CONTINUE WHEN coalesce(room, 0) = 0;
		RETURN QUERY WITH due AS MATERIALIZED (
			SELECT p.ctid, p.leased_by, sum(p.size) OVER (ROWS UNBOUNDED PRECEDING) - p.size AS bytes_before FROM (
				SELECT p.ctid, p.leased_by, coalesce(octet_length(p.payload::text), 0) + coalesce(octet_length(p.payload_bytes), 0) AS size
				FROM jetbox.postponed p WHERE p.consumer = consumer_name AND p.lane = this AND p.due_at <= now() AND (reclaim OR p.leased_by IS NULL)
				ORDER BY p.due_at, p.stream_seq LIMIT room FOR UPDATE SKIP LOCKED) p
		), leased AS (
			UPDATE jetbox.postponed p SET due_at = clock_timestamp() + lease, leased_by = worker, parked_for = NULL
			FROM due d WHERE p.ctid = d.ctid AND d.bytes_before < max_bytes RETURNING p.*, d.leased_by IS NOT NULL AS was_leased)
		SELECT CASE WHEN this = ANY (lanes) THEN this ELSE '' END COLLATE "default", p.message_id, p.subject, p.key, p.headers::text, p.payload::text, p.payload_bytes, p.content_type,
			'', false, p.was_leased, p.stream, p.stream_seq, p.stored_at FROM leased p ORDER BY p.stream_seq;
	END LOOP;
END $$;

-- adopt_postponed takes over due jobs that match the regular expression "subjects" from other consumers of the same work queue. Their
-- handler may have moved to this consumer since they failed.
CREATE OR REPLACE FUNCTION jetbox.adopt_postponed(consumer_name text, subjects text) RETURNS void LANGUAGE sql AS $$
	UPDATE jetbox.postponed SET consumer = $1 WHERE ctid = ANY (ARRAY (
		SELECT o.ctid FROM jetbox.postponed o WHERE o.consumer = ANY (array_remove((SELECT jetbox.same_queue($1)), $1)) AND o.due_at <= clock_timestamp() AND o.subject ~ $2
			AND NOT EXISTS (SELECT FROM jetbox.postponed twin WHERE twin.message_id = o.message_id AND twin.consumer <> o.consumer AND (twin.consumer = $1 OR twin.ctid < o.ctid))
		LIMIT 1000 FOR UPDATE SKIP LOCKED))
$$;

-- set_leases renews or releases the leases that the worker still holds. The job ids[i] can be fetched again after lengths[i]. If kept[i] is
-- true, the worker holds the lease until then. A locked row is skipped, because no other worker can fetch it either.
CREATE OR REPLACE FUNCTION jetbox.set_leases(consumer_name text, worker uuid, ids uuid[], lengths interval[], kept boolean[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
	PERFORM jetbox.current_era();
	UPDATE jetbox.waiting w SET (fetch_at, leased_by) = (SELECT clock_timestamp() + lengths[i], CASE WHEN kept[i] THEN worker END FROM array_position(ids, w.message_id) i)
	WHERE w.message_id = ANY (ARRAY (SELECT o.message_id FROM jetbox.waiting o
		WHERE o.message_id = ANY (ids) AND (o.leased_by = worker AND o.turn_at IS NOT NULL) IS TRUE FOR NO KEY UPDATE SKIP LOCKED));
	UPDATE jetbox.postponed p SET (due_at, leased_by) = (SELECT clock_timestamp() + lengths[i], CASE WHEN kept[i] THEN worker END FROM array_position(ids, p.message_id) i)
	WHERE p.message_id = ANY (ARRAY (SELECT o.message_id FROM jetbox.postponed o
		WHERE o.message_id = ANY (ids) AND (o.consumer = consumer_name AND o.leased_by = worker) IS TRUE FOR NO KEY UPDATE SKIP LOCKED)) AND (p.consumer = consumer_name) IS TRUE;
END $$;

-- publish_retries sends jobs that have a lane and their turn through the stream after all. The caller must have locked
-- their rows. The stream delivers them to the queue that has their handler now, or they wait for a handler like any other job.
CREATE OR REPLACE FUNCTION jetbox.publish_retries(ids uuid[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
	WITH published AS (UPDATE jetbox.waiting w SET turn_at = now(), fetch_at = 'infinity', leased_by = NULL WHERE w.message_id = ANY (ids) RETURNING w.*)
	INSERT INTO jetbox.outbox (message_id, subject, key, headers, payload, payload_bytes, content_type, resend, turn, created_at)
	SELECT p.message_id, p.subject, p.key, p.headers, p.payload, p.payload_bytes, p.content_type, true, l.installation, now()
	FROM published p CROSS JOIN jetbox.relay_lease l ORDER BY p.id;
END $$;

-- publish_unfetched publishes the jobs that have waited for ten seconds in a lane that no worker polls, for example because the handler has
-- been removed or renamed. The workers may only be stopped, so it leaves at most 1,000 jobs of each lane in the stream.
CREATE OR REPLACE FUNCTION jetbox.publish_unfetched() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
	recently CONSTANT tstzrange := tstzrange(now() - interval '10 seconds', now() + interval '10 seconds');
	this text COLLATE "C" := jetbox.next_lane(NULL, '');
BEGIN
	DELETE FROM jetbox.retry_lane WHERE lane = ANY (ARRAY (SELECT l.lane FROM jetbox.retry_lane l WHERE NOT recently @> l.polled_at FOR UPDATE SKIP LOCKED));
	WHILE this IS NOT NULL LOOP
		IF NOT EXISTS (SELECT FROM jetbox.retry_lane l WHERE l.lane = this) THEN
			PERFORM jetbox.publish_retries(ARRAY (
				SELECT w.message_id FROM jetbox.live_waiting w WHERE w.lane = this AND w.turn_at IS NOT NULL AND w.fetch_at <= lower(recently) AND NOT recently @> w.turn_at
				ORDER BY w.fetch_at DESC, w.due_at
				LIMIT greatest(0, 1000 - (SELECT count(*) FROM jetbox.live_waiting p WHERE p.lane = this AND p.turn_at IS NOT NULL AND p.fetch_at = 'infinity'))
				FOR UPDATE SKIP LOCKED));
		END IF;
		this := jetbox.next_lane(NULL, this);
	END LOOP;
END $$;

-- retries_soon counts a consumer's retries that will run within five minutes, but that neither NATS nor left_to_do counts. It stops at
-- about 100,000. Jobs that sleep at a gate are included, unless a busy handler has asked for a longer delay.
CREATE OR REPLACE FUNCTION jetbox.retries_soon(consumer_name text, stream_name text, filters text[]) RETURNS bigint
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
	soon CONSTANT timestamptz := now() + interval '5 minutes';
BEGIN
	RETURN (SELECT count(*) FROM (
		SELECT FROM jetbox.live_waiting w WHERE w.turn_at IS NOT NULL AND w.lane > stream_name || ' ' AND w.lane < stream_name || '!' AND w.fetch_at < 'infinity'
			AND (coalesce(filters, '{}') = '{}' OR jetbox.matches(w.subject, filters))
		UNION ALL SELECT FROM jetbox.postponed p WHERE p.consumer = consumer_name AND p.due_at <= soon AND p.parked_for IS NULL
		UNION ALL SELECT FROM jetbox.failed_attempt f WHERE f.asleep AND f.consumer = consumer_name AND f.retry_at > soon
			AND NOT EXISTS (SELECT FROM jetbox.failed_attempt b WHERE b.asleep AND b.consumer = consumer_name AND b.kind = 'deferred' AND b.retry_at > soon + interval '1 second')
		LIMIT 100000) r);
END $$;

-- resend_retries enqueues a consumer's overdue retries again if they were waiting in NATS, and their subjects match
-- new_filters but not old_filters.
CREATE OR REPLACE FUNCTION jetbox.resend_retries(consumer text, old_filters text[], new_filters text[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
BEGIN
	PERFORM jetbox.send_again(f.message_id) FROM jetbox.failed_attempt f
	WHERE f.consumer = $1 AND jetbox.matches(f.job_subject, new_filters) AND NOT jetbox.matches(f.job_subject, old_filters)
		AND NOT EXISTS (SELECT FROM jetbox.held_job h WHERE h.message_id = f.message_id OFFSET 0)
	GROUP BY f.message_id HAVING max(f.retry_at) < now() ORDER BY f.message_id;
END $$;
