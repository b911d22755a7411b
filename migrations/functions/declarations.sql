-- Declarations record which subjects the workers handle, and in which queues.
--
-- Each queue of each process keeps a declaration in jetbox.worker_handlers. A declaration is live while its process renews
-- it. Package inbox/internal/layout derives the subjects of all consumers from the declarations, so every process arrives at
-- the same result, whatever its own configuration says.
--
-- The last declaration of a program stays after its process has stopped, until the program starts with another configuration.
-- This lets jetbox distinguish a subject whose worker is stopped from a subject that has no handler at all.

-- matches reports whether one of the patterns, which may contain the wildcards * and >, matches subject.
CREATE OR REPLACE FUNCTION jetbox.matches(subject text, patterns text[]) RETURNS boolean
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
	SELECT EXISTS (SELECT FROM unnest(patterns) p WHERE subject = p OR p ~ '[*>]' AND subject ~ (
		'^' || replace(replace(regexp_replace(p, E'[].^$+?(){}|[\\\\]', E'\\\\\\&', 'g'), '*', '[^.]+'), '>', '.+') || '$'))
$$;

-- share_subjects reports whether any subject matches a pattern in both lists. Two patterns are compared token by token, up to the
-- first token that differs or is the wildcard >.
CREATE OR REPLACE FUNCTION jetbox.share_subjects(a text[], b text[]) RETURNS boolean
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
	SELECT EXISTS (SELECT FROM unnest(a) x, unnest(b) y WHERE x = y OR x || y ~ '[*>]' AND (
		SELECT '>' IN (p, q) AND num_nulls(p, q) = 0 FROM unnest(string_to_array(x, '.'), string_to_array(y, '.')) WITH ORDINALITY AS token (p, q, n)
		WHERE num_nulls(p, q) > 0 OR '>' IN (p, q) OR p <> q AND '*' NOT IN (p, q) ORDER BY n LIMIT 1) IS NOT FALSE)
$$;

-- is_live reports whether the process that made a declaration is running. A declaration that expires far in the future was
-- renewed before the clock was set back.
CREATE OR REPLACE FUNCTION jetbox.is_live(d jetbox.worker_handlers) RETURNS boolean
LANGUAGE sql STABLE AS $$
	SELECT coalesce(d.expires_at, d.seen_at + interval '90 seconds') BETWEEN now() AND now() + interval '3 minutes'
$$;

-- forget_declarations deletes the declarations of stopped processes that no longer describe their program: another
-- configuration is running, or another process has the same queue. The declaration of a queue that is merely stopped stays, but
-- its lists of the program's handlers and consumers are brought up to date. The function skips rows that their owners are renewing.
CREATE OR REPLACE FUNCTION jetbox.forget_declarations() RETURNS void
LANGUAGE sql AS $$
	WITH gone AS (DELETE FROM jetbox.worker_handlers WHERE worker IN (
		SELECT old.worker FROM jetbox.worker_handlers old
		WHERE NOT jetbox.is_live(old) AND (old.fallback IS NOT FALSE OR old.seen_at < now() - interval '14 days' OR EXISTS (
			SELECT FROM jetbox.worker_handlers d WHERE jetbox.is_live(d) AND NOT d.fallback AND (d.stream, d.program) = (old.stream, old.program)
				AND (d.consumer = old.consumer OR old.consumer <> ALL (d.consumers))))
		FOR UPDATE SKIP LOCKED) RETURNING known, timeout, fallback)
	INSERT INTO jetbox.former_handler SELECT pattern, now() + max(g.timeout) FROM gone g, unnest(g.known) AS pattern
	WHERE NOT g.fallback AND g.timeout IS NOT NULL AND NOT EXISTS (SELECT FROM jetbox.worker_handlers d WHERE jetbox.is_live(d) AND pattern = ANY (d.known))
	GROUP BY pattern ORDER BY pattern ON CONFLICT (pattern) DO UPDATE SET until = excluded.until;
	UPDATE jetbox.worker_handlers stopped SET known = newest.known, consumers = newest.consumers FROM (
		SELECT old.worker, d.known, d.consumers FROM jetbox.worker_handlers old CROSS JOIN LATERAL (
			SELECT d.known, d.consumers FROM jetbox.worker_handlers d WHERE jetbox.is_live(d) AND NOT d.fallback AND (d.stream, d.program) = (old.stream, old.program)
			ORDER BY d.since DESC LIMIT 1) d
		WHERE NOT jetbox.is_live(old) AND (old.known, old.consumers) <> (d.known, d.consumers) FOR UPDATE OF old SKIP LOCKED) newest
	WHERE stopped.worker = newest.worker;
	DELETE FROM jetbox.worker_session WHERE worker IN (
		SELECT s.worker FROM jetbox.worker_session s
		WHERE s.server = '' AND NOT EXISTS (SELECT FROM jetbox.worker_handlers d WHERE d.worker = s.worker) FOR UPDATE SKIP LOCKED)
$$;

-- abandoned_subjects returns the subjects whose handler was recently removed together with its queue. Their messages stay in the
-- stream until their timeout, because a queue that received them would have to park that whole backlog before it could run its own messages.
CREATE OR REPLACE FUNCTION jetbox.abandoned_subjects(stream text) RETURNS text[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = on SET jit = off AS $$
	SELECT ARRAY (SELECT f.pattern FROM jetbox.former_handler f WHERE f.until > now() AND EXISTS (
		SELECT FROM jetbox.consumer c WHERE c.stream = $1 AND f.pattern = ANY (c.has_handled)
			AND NOT EXISTS (SELECT FROM jetbox.worker_handlers d WHERE (d.stream, d.consumer) = (c.stream, c.name))) ORDER BY 1)
$$;

-- register_worker is called once before a worker stores its declaration, and returns the worker's start time and the result of
-- key_prefixes. It raises JB031 if the worker must not start: see start_listeners.
CREATE OR REPLACE FUNCTION jetbox.register_worker(declaration jsonb, OUT started_at timestamptz, OUT prefixes jsonb)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
DECLARE
	mine CONSTANT jetbox.worker_handlers := jsonb_populate_record(NULL::jetbox.worker_handlers, declaration);
BEGIN
	started_at := clock_timestamp();
	IF NOT mine.fallback THEN
		PERFORM jetbox.start_listeners(mine.program, mine.known, mine.listeners);
		prefixes := jetbox.key_prefixes(mine.program, mine.known);
	END IF;
END $$;

-- key_prefixes returns the name with which the idempotency keys of each of a program's handlers begin. That is the program's own name, unless the
-- program has taken over the handler's subject on a work queue. The handler then keeps its predecessor's prefix for good, because any job of that
-- subject may already have made a call, even one that a crash has left no record of.
CREATE OR REPLACE FUNCTION jetbox.key_prefixes(program text, handlers text[]) RETURNS jsonb
LANGUAGE sql SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
	WITH stored AS (
		INSERT INTO jetbox.key_prefix AS k SELECT $1, h.pattern, coalesce(
			(SELECT own.prefix FROM jetbox.key_prefix own WHERE (own.program, own.pattern) = ($1, h.pattern)),
			(SELECT old.prefix FROM jetbox.key_prefix old WHERE jetbox.is_queue(h.pattern)
				AND CASE WHEN old.pattern || h.pattern ~ '[*>]' THEN jetbox.share_subjects(ARRAY[old.pattern], ARRAY[h.pattern]) ELSE old.pattern = h.pattern END
				ORDER BY old.used_at DESC LIMIT 1), $1), now()
		FROM (SELECT DISTINCT unnest(handlers)) AS h (pattern) ORDER BY h.pattern
		ON CONFLICT ON CONSTRAINT key_prefix_pkey DO UPDATE SET used_at = excluded.used_at RETURNING k.pattern, k.prefix)
	SELECT jsonb_object_agg(pattern, prefix) FROM stored
$$;

-- declare_queue stores or renews a declaration, which is given as a JSON object with the columns of jetbox.worker_handlers. It also
-- releases the messages that have been waiting for its handlers, and registers the consumer unless the object has the key "streamless".
--
-- The result "contested" reports whether another live declaration disagrees with this one, as during a deployment. The
-- declaration then expires after a few seconds, so that the other processes get their subjects back soon if this one is killed.
-- A process that restarts with a configuration that is still running elsewhere does not make that configuration newer.
CREATE OR REPLACE FUNCTION jetbox.declare_queue(declaration jsonb, OUT since timestamptz, OUT contested boolean)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
DECLARE
	mine jetbox.worker_handlers := jsonb_populate_record(NULL::jetbox.worker_handlers, declaration);
	is_new CONSTANT boolean := NOT EXISTS (SELECT FROM jetbox.consumer c WHERE (c.stream, c.name) = (mine.stream, mine.consumer));
	added CONSTANT text[] := ARRAY (SELECT unnest(mine.handled)
		EXCEPT SELECT unnest(d.handled) FROM jetbox.worker_handlers d WHERE NOT is_new AND (d.stream, d.consumer) = (mine.stream, mine.consumer));
BEGIN
	PERFORM jetbox.see_consumer(mine.stream, mine.consumer) WHERE NOT declaration ? 'streamless';
	UPDATE jetbox.consumer c SET has_handled = ARRAY (
		SELECT DISTINCT unnest(mine.handled || CASE WHEN is_new AND c.has_handled = '{>}' THEN '{}' ELSE c.has_handled END))
	WHERE (c.stream, c.name) = (mine.stream, mine.consumer) AND NOT c.has_handled @> mine.handled;
	SELECT least(mine.since, min(d.since) FILTER (WHERE d.config = mine.config), clock_timestamp()),
		coalesce(bool_or(d.config IS DISTINCT FROM mine.config AND (d.program = mine.program OR d.consumer = ANY (mine.consumers)
			OR jetbox.share_subjects(d.handled, mine.handled))), false)
	INTO since, contested
	FROM jetbox.worker_handlers d WHERE jetbox.is_live(d) AND d.stream = mine.stream;
	mine.since := since;
	mine.started_at := coalesce(mine.started_at, since);
	mine.seen_at := clock_timestamp();
	mine.expires_at := clock_timestamp() + CASE WHEN contested THEN interval '7 seconds' ELSE interval '90 seconds' END;
	INSERT INTO jetbox.worker_handlers SELECT mine.*
	ON CONFLICT (worker) DO UPDATE SET since = excluded.since, seen_at = excluded.seen_at, expires_at = excluded.expires_at;
	PERFORM jetbox.check_new_handlers(mine.stream, mine.consumer, added) WHERE NOT declaration ? 'streamless';
	PERFORM jetbox.forget_declarations();
	PERFORM jetbox.release_unhandled(mine);
	PERFORM jetbox.update_listeners();
END $$;

-- withdraw_queue records that the process of a declaration has stopped taking messages.
CREATE OR REPLACE FUNCTION jetbox.withdraw_queue(worker uuid) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
	UPDATE jetbox.worker_handlers d SET expires_at = '-infinity' WHERE d.worker = $1;
	SELECT jetbox.forget_declarations();
	SELECT jetbox.update_listeners()
$$;

-- expire_declarations makes all declarations expire within 10 seconds when another process takes over the embedded NATS server.
-- Every running worker reconnects and renews its declaration. A killed leader does not, so the other workers soon stop leaving
-- messages to it.
CREATE OR REPLACE FUNCTION jetbox.expire_declarations() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
BEGIN
	UPDATE jetbox.worker_handlers SET expires_at = clock_timestamp() + interval '10 seconds' WHERE worker IN (
		SELECT d.worker FROM jetbox.worker_handlers d WHERE d.expires_at > clock_timestamp() + interval '10 seconds' FOR UPDATE SKIP LOCKED);
	RETURN NULL;
END $$;

-- retire_program removes the handlers from a stopped program's declarations when an operator retires the program. Its messages then
-- wait, as they do when any handler is removed. The rows are kept because they show that the program's consumers are no longer needed. It also
-- removes the program's listeners, and raises JB032 if a running process of the program has one.
CREATE OR REPLACE FUNCTION jetbox.retire_program() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
BEGIN
	UPDATE jetbox.worker_handlers d SET handled = '{}', known = '{}', consumers = '{}' WHERE d.program = OLD.name AND NOT jetbox.is_live(d);
	PERFORM jetbox.lock_listeners();
	IF EXISTS (SELECT FROM jetbox.declared_listener d WHERE d.program = OLD.name) THEN
		RAISE EXCEPTION 'program % cannot be retired, because it is still running and listens to events: stop its processes first. '
			'A process that was killed counts as running for up to 90 seconds', OLD.name USING ERRCODE = 'JB032';
	END IF;
	DELETE FROM jetbox.listener l WHERE l.program = OLD.name;
	RETURN NULL;
END $$;

-- lock_consumers tries to take the lock on a stream's consumers, and reports whether it has succeeded. The lock expires after three seconds.
CREATE OR REPLACE FUNCTION jetbox.lock_consumers(stream text, holder uuid) RETURNS boolean
LANGUAGE sql SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
	DELETE FROM jetbox.consumer_lock l WHERE l.stream = $1 AND l.taken_at NOT BETWEEN clock_timestamp() - interval '3 seconds' AND clock_timestamp();
	WITH taken AS (INSERT INTO jetbox.consumer_lock VALUES ($1, $2, clock_timestamp()) ON CONFLICT DO NOTHING RETURNING 1) SELECT EXISTS (TABLE taken)
$$;

CREATE OR REPLACE FUNCTION jetbox.unlock_consumers(holder uuid) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
	DELETE FROM jetbox.consumer_lock l WHERE l.holder = $1
$$;

-- is_work_queue reports whether a stream is a work queue. The result is NULL if no relay of this database publishes to it.
CREATE OR REPLACE FUNCTION jetbox.is_work_queue(stream text) RETURNS boolean
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = on SET jit = off AS $$
	SELECT s.queue FROM jetbox.relay_stream s WHERE s.name = $1
$$;
