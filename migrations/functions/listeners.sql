-- When listeners begin and end. A listener is a handler's subject together with a pattern of events.
--
-- jetbox.listener has a row for each listener that gets events, and for each program that has most recently declared or stored it. Workers and
-- migrations add listeners. A listener ends in only three ways:
--
--   end_dropped_listeners     No running process has it, and a process with its handler has started since it was last stored or declared.
--   end_unhandled_listeners   Its jobs have waited for the handler until they became dead letters.
--   remove_listener           An operator removes it. Retiring a program does the same: see retire_program.
--
-- The parameters named "listeners" are arrays of objects with a subject and a pattern.

-- declared_listener lists the listeners of the running processes.
CREATE OR REPLACE VIEW jetbox.declared_listener AS
SELECT l.subject, l.pattern, d.program, d.started_at
FROM jetbox.worker_handlers d, jsonb_to_recordset(d.listeners) AS l (subject text, pattern text) WHERE jetbox.is_live(d);

-- listener_state describes each listener for operators. state is one of:
--
--   running      A running process declares the listener.
--   undeclared   Running processes have its handler, but none of them declares the listener.
--   stopped      Only stopped processes have its handler.
--   no_handler   No known process has its handler.
CREATE OR REPLACE VIEW jetbox.listener_state AS
SELECT l.subject, l.pattern, array_agg(DISTINCT l.program) AS programs, CASE
	WHEN (l.subject, l.pattern) IN (SELECT d.subject, d.pattern FROM jetbox.declared_listener d) THEN 'running'
	ELSE (SELECT CASE bool_or(jetbox.is_live(d)) WHEN true THEN 'undeclared' WHEN false THEN 'stopped' ELSE 'no_handler' END
		FROM jetbox.worker_handlers d WHERE NOT d.fallback AND l.subject = ANY (d.known)) END AS state
FROM jetbox.listener l GROUP BY l.subject, l.pattern;

-- lock_listeners lets one transaction at a time add or end listeners. It does not delay publishers.
CREATE OR REPLACE FUNCTION jetbox.lock_listeners() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
	LOCK TABLE jetbox.known_listener IN SHARE ROW EXCLUSIVE MODE;
END $$;

-- possible_renames pairs each new entry of "listeners" with a stored listener that it may be replacing. An entry is new if it has never been
-- stored. The stored listener belongs to the same program, has a different subject, matches some of the same events, and is missing from
-- "listeners". If both got jobs, a renamed handler would run twice for each event. It does not count if the new entry's handler already gets its events.
CREATE OR REPLACE FUNCTION jetbox.possible_renames(program text, listeners jsonb)
RETURNS TABLE (subject text, pattern text, old_subject text, old_pattern text) LANGUAGE sql STABLE AS $$
	WITH own AS (SELECT * FROM jsonb_to_recordset(listeners) AS l (subject text, pattern text))
	SELECT DISTINCT ON (new.subject, new.pattern) new.subject, new.pattern, old.subject, old.pattern FROM own new, jetbox.listener old
	WHERE old.program = $1 AND old.subject <> new.subject AND CASE
		WHEN (new.subject, new.pattern) IN (SELECT k.subject, k.pattern FROM jetbox.known_listener k) THEN false
		ELSE jetbox.share_subjects(ARRAY[new.pattern], ARRAY[old.pattern])
			AND NOT jetbox.matches(replace(old.pattern, '>', '>.>'), ARRAY (SELECT o.pattern FROM own o WHERE o.subject = old.subject
				UNION ALL SELECT l.pattern FROM jetbox.listener l WHERE l.subject = new.subject)) END
	ORDER BY 1, 2, 3, 4
$$;

-- add_listener stores a listener for a program, even if it has ended before. The caller holds lock_listeners.
CREATE OR REPLACE FUNCTION jetbox.add_listener(subject text, pattern text, program text, declared_at timestamptz) RETURNS void LANGUAGE sql AS $$
	INSERT INTO jetbox.known_listener AS k VALUES ($1, $2, $4)
	ON CONFLICT ON CONSTRAINT known_listener_pkey DO UPDATE SET declared_at = greatest(k.declared_at, excluded.declared_at);
	INSERT INTO jetbox.listener (subject, pattern, program)
	SELECT $1, $2, $3 WHERE NOT EXISTS (SELECT FROM jetbox.listener l WHERE (l.subject, l.pattern, l.program) = ($1, $2, $3))
$$;

-- store_listeners stores a program's listeners before its workers start. It skips the possible renames, and returns an explanation for each.
-- It also adds the program to jetbox.program, so that it can be retired.
CREATE OR REPLACE FUNCTION jetbox.store_listeners(program text, listeners jsonb) RETURNS SETOF text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
DECLARE
	valid CONSTANT text := '^[A-Za-z0-9-][A-Za-z0-9_-]*([.][A-Za-z0-9_-]+){0,15}$';
	invalid record;
	entry record;
BEGIN
	SELECT * INTO invalid FROM jsonb_to_recordset(listeners) AS l (subject text, pattern text)
	WHERE (l.subject ~ valid AND octet_length(l.subject) <= 200 AND regexp_replace(l.pattern, '(?<![^.])([*](?![^.])|>$)', 'x', 'g') ~ valid) IS NOT TRUE;
	IF FOUND THEN -- the outbox would refuse its jobs, and with them every event that it matches
		RAISE EXCEPTION 'handler % cannot listen to "%": give the handler a single subject such as jobs.search, and listen to a subject such as orders.placed '
			'or a pattern such as orders.>', invalid.subject, invalid.pattern USING ERRCODE = 'invalid_parameter_value';
	END IF;
	PERFORM jetbox.lock_listeners();
	INSERT INTO jetbox.program (name, from_worker) SELECT program, true
	WHERE NOT EXISTS (SELECT FROM jetbox.program p WHERE p.name = program) ON CONFLICT DO NOTHING;
	FOR entry IN SELECT DISTINCT * FROM jsonb_to_recordset(listeners) AS l (subject text, pattern text)
		LEFT JOIN jetbox.possible_renames(program, listeners) r USING (subject, pattern) ORDER BY subject, pattern
	LOOP
		IF entry.old_subject IS NULL THEN
			PERFORM jetbox.add_listener(entry.subject, entry.pattern, program, clock_timestamp());
			CONTINUE;
		END IF;
		RETURN NEXT format('handler %1$s cannot begin to listen to %2$s, because it may be %4$s under a new name, and would then run twice for each '
			'event: program %3$s has the listener %4$s for %5$s, but this configuration does not. If you renamed the handler, keep the subject %4$s, or add a '
			'handler without listen for it and stop the old version before you start this one. You can also stop the old version and run '
			'"jetbox listener remove %4$s%6$s", but events are then lost until the new listener is stored. If these are two programs, give each its own '
			'consumer name (worker.consumer)',
			entry.subject, entry.pattern, program, entry.old_subject, entry.old_pattern,
			CASE WHEN listeners @> jsonb_build_array(jsonb_build_object('subject', entry.old_subject)) THEN format(' --pattern %L', entry.old_pattern) END);
	END LOOP;
END $$;

-- dropped_listeners returns the listeners that no running process declares, and whose handler is in a process that has started since they were
-- last stored or declared. "starting" lists the handlers of a process that is starting now.
CREATE OR REPLACE FUNCTION jetbox.dropped_listeners(starting text[]) RETURNS TABLE (subject text, pattern text) LANGUAGE sql STABLE AS $$
	SELECT k.subject, k.pattern FROM (SELECT l.subject, l.pattern FROM jetbox.listener l EXCEPT SELECT d.subject, d.pattern FROM jetbox.declared_listener d) l
	JOIN jetbox.known_listener k USING (subject, pattern)
	WHERE k.subject = ANY (starting) OR EXISTS (SELECT FROM jetbox.worker_handlers d
		WHERE jetbox.is_live(d) AND NOT d.fallback AND k.subject = ANY (d.known) AND d.started_at > k.declared_at)
$$;

CREATE OR REPLACE FUNCTION jetbox.end_dropped_listeners(starting text[]) RETURNS void LANGUAGE sql AS $$
	DELETE FROM jetbox.listener l WHERE (l.subject, l.pattern) IN (SELECT * FROM jetbox.dropped_listeners(starting))
$$;

-- start_listeners is called once by a worker that starts with these handlers and listeners. It ends and adds listeners in one transaction, so
-- when a listener moves to another handler, each event reaches exactly one of the two. It raises JB031 for a possible rename.
CREATE OR REPLACE FUNCTION jetbox.start_listeners(program text, handlers text[], listeners jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
	refusal text;
BEGIN
	PERFORM jetbox.lock_listeners();
	PERFORM jetbox.end_dropped_listeners(handlers);
	SELECT * INTO refusal FROM jetbox.store_listeners(program, listeners);
	IF FOUND THEN
		RAISE EXCEPTION USING MESSAGE = refusal, ERRCODE = 'JB031';
	END IF;
END $$;

-- listener_change lists what update_listeners has to do for the listeners of running processes. A listener is missing if it has ended while
-- its process was cut off. A row is obsolete if only other programs declare its listener now.
CREATE OR REPLACE VIEW jetbox.listener_change AS
WITH declared AS MATERIALIZED (SELECT d.subject, d.pattern, d.program, max(d.started_at) AS started_at FROM jetbox.declared_listener d GROUP BY 1, 2, 3)
SELECT d.subject, d.pattern, d.program, d.started_at, false AS is_obsolete FROM declared d LEFT JOIN jetbox.known_listener k USING (subject, pattern)
WHERE k.subject IS NULL OR k.declared_at < d.started_at OR (d.subject, d.pattern, d.program) NOT IN (SELECT l.subject, l.pattern, l.program FROM jetbox.listener l)
UNION ALL
SELECT l.subject, l.pattern, l.program, NULL, true FROM jetbox.listener l
WHERE (l.subject, l.pattern) IN (SELECT d.subject, d.pattern FROM declared d) AND (l.subject, l.pattern, l.program) NOT IN (SELECT d.subject, d.pattern, d.program FROM declared d);

-- update_listeners applies the declarations of the running processes. It is called whenever one of them is stored, renewed or withdrawn.
CREATE OR REPLACE FUNCTION jetbox.update_listeners() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
	change jetbox.listener_change;
BEGIN
	IF EXISTS (TABLE jetbox.listener_change) OR EXISTS (SELECT FROM jetbox.dropped_listeners('{}')) THEN
		PERFORM jetbox.lock_listeners();
		FOR change IN TABLE jetbox.listener_change LOOP
			IF change.is_obsolete THEN
				DELETE FROM jetbox.listener l WHERE (l.subject, l.pattern, l.program) = (change.subject, change.pattern, change.program);
			ELSE
				PERFORM jetbox.add_listener(change.subject, change.pattern, change.program, coalesce(change.started_at, now()));
			END IF;
		END LOOP;
		PERFORM jetbox.end_dropped_listeners('{}');
	END IF;
END $$;

-- end_unhandled_listeners is called when jobs on these subjects become dead letters because nothing could run them. It returns the subjects
-- whose listeners have ended.
CREATE OR REPLACE FUNCTION jetbox.end_unhandled_listeners(subjects text[]) RETURNS SETOF text
LANGUAGE sql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = on SET jit = off AS $$
	WITH ended AS (DELETE FROM jetbox.listener WHERE ctid = ANY (ARRAY (
		SELECT l.ctid FROM jetbox.listener l WHERE l.subject = ANY (subjects) AND l.subject NOT IN (SELECT d.subject FROM jetbox.declared_listener d)
		FOR UPDATE SKIP LOCKED)) RETURNING subject)
	SELECT DISTINCT subject FROM ended
$$;

-- remove_listener ends a handler's listeners, or only the one with the given pattern, and returns their patterns. It raises JB032 if a running
-- process declares one of them.
CREATE OR REPLACE FUNCTION jetbox.remove_listener(subject text, pattern text DEFAULT NULL) RETURNS SETOF text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
DECLARE
	running jetbox.declared_listener;
BEGIN
	PERFORM jetbox.lock_listeners();
	SELECT * INTO running FROM jetbox.declared_listener d WHERE d.subject = $1 AND d.pattern = coalesce($2, d.pattern) LIMIT 1;
	IF FOUND THEN
		RAISE EXCEPTION 'the listener % for % cannot be removed, because a running process of program % declares it: stop that process, or deploy it '
			'without the listener. A process that was killed counts as running for up to 90 seconds', $1, running.pattern, running.program USING ERRCODE = 'JB032';
	END IF;
	RETURN QUERY WITH removed AS (DELETE FROM jetbox.listener l WHERE l.subject = $1 AND l.pattern = coalesce($2, l.pattern) RETURNING l.pattern)
	SELECT DISTINCT r.pattern FROM removed r ORDER BY 1;
END $$;

-- unstored_listeners returns the subjects that an event reaches in addition to those in jetbox.listener, because the publishing process
-- defines their listeners. "listeners" has all of that process's listeners that match the event. It omits listeners that have ended. It returns
-- nothing if the program has a stored listener for this event whose handler is missing from "listeners", because that handler may have been renamed.
CREATE OR REPLACE FUNCTION jetbox.unstored_listeners(event text, program text, listeners jsonb) RETURNS SETOF text
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = on SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
	RETURN QUERY WITH own AS (SELECT * FROM jsonb_to_recordset(listeners) AS l (subject text, pattern text))
	SELECT o.subject FROM own o WHERE CASE WHEN EXISTS (SELECT FROM jetbox.known_listener k WHERE (k.subject, k.pattern) = (o.subject, o.pattern)) THEN false
		ELSE NOT EXISTS (SELECT FROM jetbox.listener l WHERE l.program = $2 AND l.subject NOT IN (SELECT subject FROM own) AND jetbox.matches(event, ARRAY[l.pattern])) END;
END $$;

-- handler_subjects lists the subjects of the declared handlers and of the stored listeners, for publishers.
CREATE OR REPLACE VIEW jetbox.handler_subjects AS
SELECT d.known AS subjects FROM jetbox.worker_handlers d UNION ALL SELECT ARRAY[l.subject] FROM jetbox.listener l;

-- has_had_listener reports whether any listener has ever matched an event's subject.
CREATE OR REPLACE FUNCTION jetbox.has_had_listener(event text) RETURNS boolean
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
	SELECT jetbox.matches(event, ARRAY (SELECT k.pattern FROM jetbox.known_listener k))
$$;
