-- The rules and schedules of configurations, which relays and workers store. See outbox/program.go.

-- drop_standby_rules deletes the rules that neither a program nor a connected process declares, and returns whether any rule still
-- depends on a connected process.
--
-- It keeps any rule that a program has declared in the meantime, because a leader of an earlier release does not clear
-- standby_lock. It also keeps a rule whose messages have lost their handler, or are losing it in a deployment, so that they are
-- still in order when the handler returns. It does not keep such a rule if it would also apply to the remaining handlers.
-- If a worker registers the handler again, the rule is kept for another ten minutes, so that the relay can be rolled back after the worker.
CREATE OR REPLACE FUNCTION jetbox.drop_standby_rules() RETURNS boolean LANGUAGE sql SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
	WITH dropped AS (DELETE FROM jetbox.subject WHERE pattern IN (
		SELECT s.pattern FROM jetbox.subject s WHERE CASE WHEN s.standby_lock IS NOT NULL AND NOT EXISTS (SELECT FROM jetbox.program p WHERE p.rules ? s.pattern)
			AND NOT EXISTS (SELECT FROM (SELECT DISTINCT subject FROM ((SELECT w.subject FROM jetbox.live_waiting w WHERE w.pattern = s.pattern LIMIT 1000)
					UNION ALL SELECT jetbox.unpublished_subjects(10000)) w OFFSET 0) w
				WHERE jetbox.matches(w.subject, ARRAY[s.pattern]) AND jetbox.matches(w.subject, ARRAY (SELECT f.pattern FROM jetbox.former_handler f WHERE f.until > now() UNION SELECT unnest(d.known) FROM jetbox.worker_handlers d
						UNION SELECT unnest(array_remove(c.has_handled, '>')) FROM jetbox.consumer c))
					AND NOT EXISTS (SELECT FROM jetbox.worker_handlers d WHERE jetbox.is_live(d) AND w.subject ~ d.subjects AND NOT EXISTS (
						SELECT FROM jetbox.worker_handlers o WHERE jetbox.is_live(o) AND (o.stream, o.program) = (d.stream, d.program) AND NOT o.fallback
							AND NOT jetbox.matches(w.subject, o.known))
						AND NOT EXISTS (SELECT FROM jetbox.former_handler f WHERE f.until > now() AND jetbox.matches(w.subject, ARRAY[f.pattern])
							AND d.since > greatest(now() - interval '10 minutes', (SELECT max(started_at) FROM jetbox.program) + interval '3 seconds')))
					AND NOT EXISTS (SELECT FROM jetbox.worker_handlers d WHERE jetbox.is_live(d) AND NOT d.fallback AND w.subject !~ d.subjects
						AND jetbox.share_subjects(ARRAY[s.pattern], d.handled)))
			THEN pg_try_advisory_xact_lock(hashtext('jetbox.standby'), s.standby_lock) END
		FOR UPDATE SKIP LOCKED))
	SELECT EXISTS (SELECT FROM jetbox.subject WHERE standby_lock IS NOT NULL)
$$;

-- check_schedules raises JB033 if one of a program's schedules would replace another subject's schedule of the same name, unless this program
-- has declared that schedule too. "schedules" has the format of jetbox.program.
CREATE OR REPLACE FUNCTION jetbox.check_schedules(program text, schedules jsonb) RETURNS void
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
DECLARE
	taken record;
BEGIN
	WITH listed AS (SELECT p.name AS owner, s.key AS name, s.value ->> 'Subject' AS subject FROM jetbox.program p, jsonb_each(p.schedules) s)
	SELECT other.*, own.subject AS own_subject INTO taken
	FROM (SELECT s.key AS name, s.value ->> 'Subject' AS subject FROM jsonb_each(schedules) s EXCEPT SELECT r.name, r.subject FROM jetbox.repeat r) own
	JOIN (TABLE listed UNION ALL SELECT NULL, r.name, r.subject FROM jetbox.repeat r WHERE NOT r.from_file) other USING (name)
	WHERE other.subject <> own.subject AND (program, other.name, other.subject) NOT IN (TABLE listed) LIMIT 1;
	IF FOUND THEN
		RAISE EXCEPTION 'the schedule name "%" is already used for %, and names must be unique in the database: choose another name for the schedule of %, or %',
			taken.name, taken.subject, taken.own_subject,
			coalesce('remove the existing schedule from program ' || taken.owner, format('remove the existing schedule with "jetbox schedule cancel %s"', taken.name))
			USING ERRCODE = 'JB033';
	END IF;
END $$;
