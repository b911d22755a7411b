-- Pauses of consumers. NATS enforces a pause, and jetbox.consumer.paused_until keeps it across the loss of the NATS server.

-- pause_subjects returns the subjects that a consumer's pause follows when their handlers move.
--
-- The filters column is not sufficient. It includes subjects without a handler, and until the relay has checked a new consumer, it is NULL
-- or a copy from another consumer. If has_handled contains '>', its earlier handlers are unknown.
CREATE OR REPLACE FUNCTION jetbox.pause_subjects(c jetbox.consumer) RETURNS text[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
	SELECT coalesce(array_agg(DISTINCT subject), c.has_handled) FROM (
		SELECT h FROM unnest(c.has_handled) h WHERE h <> '>' AND (c.filters IS NULL OR jetbox.matches(h, c.filters))
		UNION ALL SELECT unnest(c.filters) WHERE '>' = ANY (c.has_handled)
		UNION ALL SELECT unnest(d.handled) FROM jetbox.worker_handlers d WHERE (d.stream, d.consumer) = (c.stream, c.name)) AS s (subject)
$$;

-- set_pause records when a consumer's pause ends, and returns the end time that was recorded before. A time in the past
-- resumes the consumer. The argument "filters" lists the consumer's subjects. A consumer that later replaces this one
-- uses these subjects to find the pause. Nothing is recorded for a consumer that has no inbox in this database.
CREATE OR REPLACE FUNCTION jetbox.set_pause(stream text, name text, until timestamptz, filters text[], OUT previous timestamptz)
LANGUAGE sql SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
	-- The program's other queues, and consumers with other subjects, must not inherit this pause, even if they later take over these
	-- subjects and are recreated on a new server.
	UPDATE jetbox.consumer c SET paused_until = 'epoch' WHERE c.stream = $1 AND c.name <> $2 AND c.paused_until IS NULL AND $3 > now()
		AND NOT EXISTS (SELECT FROM jetbox.consumer p WHERE p.stream = $1 AND p.name <> $2 AND p.queue AND p.paused_until > now() -- c must still inherit from p
			AND jetbox.share_subjects(jetbox.pause_subjects(p), jetbox.pause_subjects(c)))
		AND EXISTS (SELECT FROM jetbox.worker_handlers d WHERE (d.stream, d.consumer) = ($1, $2) AND (c.name = ANY (d.consumers) OR c.queue AND EXISTS (
			SELECT FROM jetbox.worker_handlers o WHERE (o.stream, o.consumer) = ($1, c.name) AND NOT jetbox.share_subjects(o.handled, d.handled))));
	UPDATE jetbox.consumer c SET paused_until = $3, filters = coalesce(c.filters, $4) -- rolling back a deployment may restore the former stream
	WHERE c.name = $2 AND c.confirmed IS NOT NULL AND c.stream NOT IN (SELECT s.name FROM jetbox.relay_stream s) AND $1 IN (SELECT s.name FROM jetbox.relay_stream s);
	UPDATE jetbox.consumer c SET paused_until = $3, filters = coalesce(c.filters, $4)
	FROM jetbox.consumer old WHERE c.stream = $1 AND c.name = $2 AND old.stream = $1 AND old.name = $2
	RETURNING old.paused_until
$$;

-- adopt_pause records a pause that a worker has found in NATS, unless Postgres already has one for the consumer.
CREATE OR REPLACE FUNCTION jetbox.adopt_pause(stream text, name text, until timestamptz, filters text[]) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
	UPDATE jetbox.consumer c SET paused_until = $3, filters = coalesce(c.filters, $4) WHERE c.stream = $1 AND c.name = $2 AND c.paused_until IS NULL
$$;

-- pauses returns the recorded pauses that may apply to a consumer. The consumer's own pause comes first. It is followed by the pauses of
-- the consumers that it may be replacing, the most recently active first. These are the other consumers of its work queue, and the
-- consumers of streams that are no longer declared.
CREATE OR REPLACE FUNCTION jetbox.pauses(stream text, name text) RETURNS TABLE (own boolean, filters text[], until timestamptz)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
	SELECT c.stream = $1 AND c.name = $2, jetbox.pause_subjects(c), c.paused_until FROM jetbox.consumer c
	WHERE (c.paused_until > 'epoch' OR c.paused_until = 'epoch' AND c.name = $2) AND (c.stream = $1 AND (c.name = $2 OR c.queue) OR c.stream IN (SELECT f.name FROM jetbox.former_stream f))
	ORDER BY 1 DESC, c.seen_at DESC
$$;

-- is_paused reports whether a consumer is paused. NATS cannot enforce a pause for the successors that a worker takes directly from
-- jetbox.waiting, so the worker checks this first.
CREATE OR REPLACE FUNCTION jetbox.is_paused(stream text, name text) RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
BEGIN
	RETURN EXISTS (SELECT FROM jetbox.consumer c WHERE c.stream = $1 AND c.name = $2 AND c.paused_until > clock_timestamp());
END $$;

REVOKE EXECUTE ON FUNCTION jetbox.pause_subjects(jetbox.consumer), jetbox.is_paused(text, text), jetbox.set_pause(text, text, timestamptz, text[]), jetbox.adopt_pause(text, text, timestamptz, text[]), jetbox.pauses(text, text) FROM PUBLIC;
GRANT EXECUTE ON FUNCTION jetbox.pause_subjects(jetbox.consumer), jetbox.set_pause(text, text, timestamptz, text[]) TO jetbox_api, jetbox_operator;
GRANT EXECUTE ON FUNCTION jetbox.adopt_pause(text, text, timestamptz, text[]), jetbox.pauses(text, text), jetbox.is_paused(text, text) TO jetbox_worker;
