-- Messages for later, and those that repeat.

CREATE OR REPLACE FUNCTION jetbox.assign_message_id() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
	-- For a time that has passed it is a message of now, which the inbox knows.
	NEW.message_id := jetbox.uuidv7_at(greatest(NEW.run_at, clock_timestamp()));
	RETURN NEW;
END $$;

-- ring wakes a relay that sleeps, as a row of the outbox does.
CREATE OR REPLACE FUNCTION jetbox.ring() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
	PERFORM jetbox.announce();
	RETURN NULL;
END $$;

-- schedule has the message enqueued at run_at by this database's clock: never
-- earlier, and about a second later at most. It returns the message's ID.
CREATE OR REPLACE FUNCTION jetbox.schedule(
	subject text, payload json, run_at timestamptz DEFAULT now(),
	key text DEFAULT NULL, headers json DEFAULT NULL, message_id uuid DEFAULT NULL
) RETURNS uuid LANGUAGE sql AS $$
	INSERT INTO jetbox.scheduled (subject, payload, key, headers, message_id, run_at)
	VALUES (schedule.subject, schedule.payload, schedule.key, schedule.headers, coalesce(schedule.message_id, -- the session may have disabled triggers
		CASE WHEN isfinite(schedule.run_at) THEN jetbox.uuidv7_at(greatest(schedule.run_at, clock_timestamp())) END), schedule.run_at)
	RETURNING message_id
$$;

-- As with jetbox.enqueue, there are two more, for jsonb and for a key that is no text.
CREATE OR REPLACE FUNCTION jetbox.schedule(
	subject jetbox.other_text, payload jsonb, run_at timestamptz DEFAULT now(),
	key anycompatible DEFAULT NULL::text, headers jsonb DEFAULT NULL, message_id uuid DEFAULT NULL
) RETURNS uuid LANGUAGE sql AS $$
	SELECT jetbox.schedule(subject::text, payload::json, run_at, key::text, headers::json, message_id)
$$;

CREATE OR REPLACE FUNCTION jetbox.schedule(
	subject text, payload json, run_at timestamptz, key anycompatible, headers json DEFAULT NULL, message_id uuid DEFAULT NULL
) RETURNS uuid LANGUAGE sql AS $$
	SELECT jetbox.schedule(subject, payload, run_at, key::text, headers, message_id)
$$;

-- reschedule moves a scheduled message to another time. It returns false if the message is not scheduled, or has already been enqueued.
CREATE OR REPLACE FUNCTION jetbox.reschedule(message_id uuid, run_at timestamptz) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
BEGIN
	IF isfinite(run_at) IS NOT TRUE THEN -- the table's constraints would quote the whole row, which the caller may not be allowed to read
		RAISE EXCEPTION 'run_at is NULL or infinite: pass a finite time, or cancel the job' USING SCHEMA = 'jetbox', TABLE = 'scheduled',
			ERRCODE = CASE WHEN run_at IS NULL THEN 'not_null_violation' ELSE 'check_violation' END, CONSTRAINT = 'run_at_is_a_finite_time';
	END IF;
	UPDATE jetbox.scheduled s SET run_at = $2, headers = jetbox.with_due_time(s.headers, $2) WHERE s.message_id = $1;
	RETURN FOUND;
END $$;

-- next_scheduled returns when the next message is due, or the next answer is late. It returns NULL if there is none, and
-- while someone locks the table: the caller must renew the relay's lease.
CREATE OR REPLACE FUNCTION jetbox.next_scheduled() RETURNS timestamptz
LANGUAGE plpgsql STABLE SET lock_timeout = '50ms' AS $$
BEGIN
	RETURN least((SELECT min(run_at) FROM jetbox.scheduled), (SELECT min(until) FROM jetbox.awaited));
EXCEPTION WHEN lock_not_available THEN
	RETURN NULL;
END $$;

-- move_due moves messages whose time has come from jetbox.scheduled to the outbox, in their order. It
-- returns whether there may be more. It leaves alone what an application is about to cancel.
--
-- When a message with a unique_key is due, the messages with the same key that were scheduled while it was waiting are released too, so
-- that the relay merges them into it. That does not apply to an ordered key, because they would overtake its other messages.
--
-- A message that the outbox refuses becomes a dead letter. Otherwise it would be in the way of all that
-- are due later. Such a message breaks a rule, because a restore without triggers has let it in, or a
-- trigger of the application refuses it. After any other error that one message has, such as a trigger that
-- calls what does not exist, it is tried again a minute later.
CREATE OR REPLACE FUNCTION jetbox.move_due(at_most int) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
	due jetbox.scheduled;
	moved int;
	rule text;
	code text;
BEGIN
	UPDATE jetbox.scheduled s SET run_at = later.due_at FROM (
		SELECT t.id, d.run_at AS due_at FROM (
			SELECT DISTINCT ON (d.subject, d.unique_key) d.* FROM (
				SELECT id, subject, unique_key, run_at FROM jetbox.scheduled WHERE run_at <= now() ORDER BY run_at, id LIMIT at_most FOR UPDATE SKIP LOCKED) d
			WHERE d.unique_key IS NOT NULL ORDER BY d.subject, d.unique_key, d.id) d
		CROSS JOIN LATERAL (
			SELECT t.id FROM jetbox.scheduled t
			WHERE t.subject = d.subject AND t.unique_key = d.unique_key AND t.id > d.id AND t.run_at > d.run_at
				AND (t.key IS NULL OR (SELECT r.ordered FROM jetbox.rule r WHERE jetbox.matches(d.subject, ARRAY[r.pattern]) ORDER BY r.precedence LIMIT 1) IS NOT TRUE)
			FOR UPDATE SKIP LOCKED) t) later
	WHERE s.id = later.id;
	BEGIN
		WITH taken AS (
			DELETE FROM jetbox.scheduled WHERE id = ANY (ARRAY (
				SELECT id FROM jetbox.scheduled WHERE run_at <= now() ORDER BY run_at, id LIMIT at_most FOR UPDATE SKIP LOCKED))
			RETURNING *
		)
		INSERT INTO jetbox.outbox (message_id, subject, key, headers, payload, payload_bytes, content_type, unique_key, wait, longest_wait)
		SELECT message_id, subject, key, headers, payload, payload_bytes, content_type, unique_key, wait, longest_wait
		FROM taken ORDER BY run_at, id;
		GET DIAGNOSTICS moved = ROW_COUNT;
		RETURN moved = at_most;
	EXCEPTION WHEN OTHERS THEN
		NULL; -- perhaps because of one of them: now one by one
	END;
	FOR due IN SELECT * FROM jetbox.scheduled WHERE run_at <= now() ORDER BY run_at, id LIMIT at_most FOR UPDATE SKIP LOCKED LOOP
		DELETE FROM jetbox.scheduled WHERE id = due.id;
		BEGIN
			INSERT INTO jetbox.outbox (message_id, subject, key, headers, payload, payload_bytes, content_type, unique_key, wait, longest_wait)
			VALUES (due.message_id, due.subject, due.key, due.headers, due.payload, due.payload_bytes, due.content_type,
				due.unique_key, due.wait, due.longest_wait);
		EXCEPTION WHEN data_exception OR integrity_constraint_violation OR raise_exception THEN
			GET STACKED DIAGNOSTICS rule = CONSTRAINT_NAME, code = RETURNED_SQLSTATE;
			INSERT INTO jetbox.dead_letter (message_id, consumer, subject, key, headers, payload, payload_bytes, content_type, reason)
			VALUES (due.message_id, '$relay', due.subject, due.key,
				CASE WHEN jetbox.escapes_are_text(due.headers) THEN CASE WHEN jetbox.headers_are_strings(due.headers) THEN due.headers END END,
				due.payload, due.payload_bytes, coalesce(due.content_type, CASE WHEN due.payload_bytes IS NOT NULL THEN 'application/octet-stream' END),
				'the outbox rejected the message: ' || CASE code WHEN '23514' THEN rule ELSE 'SQLSTATE ' || code END)
			ON CONFLICT (message_id, consumer) DO UPDATE SET
				subject = excluded.subject, key = excluded.key, headers = excluded.headers, payload = excluded.payload,
				payload_bytes = excluded.payload_bytes, content_type = excluded.content_type, reason = excluded.reason, died_at = excluded.died_at;
		WHEN OTHERS THEN
			GET STACKED DIAGNOSTICS code = RETURNED_SQLSTATE;
			IF left(code, 2) IN ('08', '25', '40', '53', '57', '58') THEN
				RAISE; -- the server's state, which all messages would meet
			END IF;
			RAISE WARNING 'could not enqueue scheduled message %, will retry in a minute: %', due.message_id, SQLERRM;
			INSERT INTO jetbox.scheduled (message_id, subject, key, headers, payload, payload_bytes, content_type, unique_key, wait, longest_wait, run_at)
			VALUES (due.message_id, due.subject, due.key, due.headers, due.payload, due.payload_bytes, due.content_type,
				due.unique_key, due.wait, due.longest_wait, now() + interval '1 minute');
		END;
	END LOOP;
	RETURN true;
END $$;

-- check_cron refuses an expression or a time zone that is invalid, and normalizes both.
CREATE OR REPLACE FUNCTION jetbox.check_cron() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
	zone text;
BEGIN
	NEW.cron := jetbox.plain_cron(NEW.cron);
	-- The relay needs the exact spelling of a name in the IANA database. The list takes 0.1 s to read, and also has files that are not such names.
	IF NEW.time_zone <> 'UTC' AND NOT EXISTS (SELECT FROM jetbox.repeat r WHERE r.time_zone = NEW.time_zone AND r.error IS NULL) THEN
		SELECT z.name INTO zone FROM pg_timezone_names z
		WHERE lower(z.name COLLATE "C") = regexp_replace(lower(NEW.time_zone COLLATE "C"), '^posix/', '') AND z.name NOT IN ('localtime', 'posixrules');
		IF NOT FOUND THEN
			RAISE EXCEPTION 'time zone "%" not recognized: use UTC or an IANA name such as Europe/Berlin', NEW.time_zone USING ERRCODE = 'invalid_parameter_value';
		END IF;
		NEW.time_zone := zone;
	END IF;
	RETURN NEW;
END $$;

-- write_repeat writes a schedule, or changes the one of that name. Its next time stays unless cron
-- or the zone are others. Only the relay may call it: from_file is for schedules of jetbox.yaml.
CREATE OR REPLACE FUNCTION jetbox.write_repeat(
	name text, cron text, subject text, payload json, time_zone text, key text, headers json, overlap text, from_file boolean
) RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
#variable_conflict use_column
DECLARE
	former record;
BEGIN
	cron := jetbox.plain_cron(cron); -- so that it can be compared with the stored expressions
	-- Skip the update if nothing has changed. The relay updates the row for every run, so a needless update would delay a run, and could
	-- cause a serialization failure under REPEATABLE READ.
	IF EXISTS (SELECT FROM jetbox.repeat r WHERE r.name = $1 AND num_nonnulls(r.error, r.payload_bytes, r.content_type) = 0
		AND (r.cron, r.subject, r.payload::text, r.time_zone, r.key, r.headers::text, r.overlap) IS NOT DISTINCT FROM ($2, $3, $4::text, $5, $6, $7::text, $8)
		AND (r.from_file = $9 OR r.by_hand IS NOT NULL)) THEN -- an older application may still declare a schedule that has moved to the file
		RETURN;
	END IF;
	-- The table's own constraints would explain nothing, and their errors would quote the payload.
	IF $1 !~ '^[A-Za-z0-9][A-Za-z0-9._-]{0,99}$' OR $1 ~* '^[0-9a-f-]{32,36}$' OR $1 IS NULL THEN
		PERFORM jetbox.refuse('name_is_1_to_100_letters_digits_dot_dash_underscore_and_no_uuid');
	ELSIF $8 NOT IN ('skip', 'queue') THEN
		PERFORM jetbox.refuse('overlap_is_skip_or_queue');
	ELSIF octet_length($7::text) <= 8192 AND jetbox.escapes_are_text($7) THEN -- check_message refuses other headers
		PERFORM jetbox.refuse('headers_is_at_most_8192_bytes_with_scheduled_at') WHERE octet_length(jetbox.scheduled_at($7, now())::text) > 8192;
	END IF;
	-- A schedule keeps its pause state and its last run if a deployment renames it or a rollback restores it. A renamed schedule
	-- also keeps its next run, which may be overdue, unless another program still runs it under the old name.
	SELECT f.* INTO former FROM (
		SELECT r.paused, r.last_at, r.message_id, now() AS removed_at, kept.since, kept.next_at
		FROM jetbox.repeat r LEFT JOIN LATERAL (SELECT r.since, r.next_at WHERE NOT EXISTS (SELECT FROM jetbox.program p WHERE p.schedules ? r.name)) kept ON true
		WHERE r.from_file AND (r.cron, r.subject, r.payload::text, r.time_zone, r.key, r.headers::text) IS NOT DISTINCT FROM ($2, $3, $4::text, $5, $6, $7::text)
			AND EXISTS (SELECT FROM jetbox.program p WHERE p.schedules ? $1 AND NOT p.schedules ? r.name)
		UNION ALL SELECT o.paused, o.last_at, o.message_id, o.removed_at, o.since, NULL FROM jetbox.former_repeat o WHERE o.name = $1) f
	WHERE $9 AND f.removed_at > now() - interval '30 days' ORDER BY f.removed_at DESC LIMIT 1;
	INSERT INTO jetbox.repeat AS r (name, cron, subject, payload, time_zone, key, headers, overlap, from_file, message_id, last_at, paused, since, next_at)
	VALUES (write_repeat.name, write_repeat.cron, write_repeat.subject, write_repeat.payload, write_repeat.time_zone,
		write_repeat.key, write_repeat.headers, write_repeat.overlap, write_repeat.from_file,
		coalesce(former.message_id, jetbox.uuidv7()), former.last_at, coalesce(former.paused, false), coalesce(former.since, clock_timestamp()), former.next_at)
	ON CONFLICT (name) DO UPDATE SET
		cron = excluded.cron, subject = excluded.subject, payload = excluded.payload, time_zone = excluded.time_zone,
		key = excluded.key, headers = excluded.headers, overlap = excluded.overlap, from_file = excluded.from_file, error = NULL,
		payload_bytes = NULL, content_type = NULL,
		by_hand = CASE WHEN r.from_file THEN r.by_hand WHEN excluded.from_file THEN to_json(r) END,
		next_at = CASE WHEN (r.cron, r.time_zone) = (excluded.cron, excluded.time_zone) THEN r.next_at END,
		since = CASE WHEN (r.cron, r.time_zone) = (excluded.cron, excluded.time_zone) THEN r.since
			ELSE least(clock_timestamp(), r.next_at - interval '1 millisecond') END -- an overdue run still happens if the new expression includes it
	WHERE excluded.from_file OR NOT r.from_file AND r.subject = excluded.subject;
	IF FOUND THEN
		RETURN;
	END IF;
	SELECT r.from_file, r.subject INTO former FROM jetbox.repeat r WHERE r.name = $1;
	IF former.from_file THEN
		RAISE EXCEPTION 'schedule "%" is declared in jetbox.yaml: change it there, or choose another name', write_repeat.name
			USING ERRCODE = 'unique_violation';
	END IF;
	RAISE EXCEPTION 'schedule "%" enqueues %, and all subjects share the names of schedules: choose another name for %, or remove that schedule first',
		$1, former.subject, $3 USING ERRCODE = 'unique_violation';
END $$;

-- drop_repeats removes the schedules of jetbox.yaml that are not among names, and gives back those that somebody had
-- made before the file had one of the same name.
CREATE OR REPLACE FUNCTION jetbox.drop_repeats(names text[]) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
	DELETE FROM jetbox.former_repeat WHERE removed_at < now() - interval '30 days' OR name IN (SELECT r.name FROM jetbox.repeat r);
	WITH removed AS (DELETE FROM jetbox.repeat WHERE from_file AND by_hand IS NULL AND name <> ALL (names) RETURNING *)
	INSERT INTO jetbox.former_repeat (name, paused, last_at, message_id, since)
	SELECT r.name, r.paused, r.last_at, r.message_id, CASE WHEN ( -- the schedule's service is down, and another service with the same consumer is running
		SELECT NOT bool_or(jetbox.matches(r.subject, d.known)) FROM jetbox.worker_handlers d WHERE jetbox.is_live(d) AND NOT d.fallback)
		THEN r.next_at - interval '1 millisecond' END
	FROM removed r;
	UPDATE jetbox.repeat r SET
		cron = h.cron, subject = h.subject, payload = h.payload, payload_bytes = h.payload_bytes, content_type = h.content_type,
		time_zone = h.time_zone, key = h.key, headers = h.headers, overlap = h.overlap, from_file = false, by_hand = NULL, error = NULL,
		next_at = CASE WHEN (r.cron, r.time_zone) = (h.cron, h.time_zone) THEN r.next_at END,
		since = CASE WHEN (r.cron, r.time_zone) = (h.cron, h.time_zone) THEN r.since ELSE least(clock_timestamp(), r.next_at - interval '1 millisecond') END
	FROM jetbox.repeat old, json_populate_record(NULL::jetbox.repeat, old.by_hand) h
	WHERE old.from_file AND old.by_hand IS NOT NULL AND old.name <> ALL (names) AND r.name = old.name
$$;

-- every has a message enqueued at each time of cron.
CREATE OR REPLACE FUNCTION jetbox.every(
	name text, cron text, subject text, payload json, time_zone text DEFAULT 'UTC',
	key text DEFAULT NULL, headers json DEFAULT NULL, overlap text DEFAULT 'skip'
) RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
	SELECT jetbox.write_repeat(name, cron, subject, payload, time_zone, key, headers, overlap, false)
$$;

-- As with jetbox.enqueue, there is another one for jsonb.
CREATE OR REPLACE FUNCTION jetbox.every(
	name jetbox.other_text, cron text, subject text, payload jsonb, time_zone text DEFAULT 'UTC',
	key anycompatible DEFAULT NULL::text, headers jsonb DEFAULT NULL, overlap text DEFAULT 'skip'
) RETURNS void LANGUAGE sql AS $$
	SELECT jetbox.every(name::text, cron, subject, payload::json, time_zone, key::text, headers::json, overlap)
$$;

-- scheduled_at adds to a message's headers the time that it was due.
CREATE OR REPLACE FUNCTION jetbox.scheduled_at(headers json, due timestamptz) RETURNS json LANGUAGE sql STABLE AS $$
	SELECT (coalesce(headers::jsonb, '{}') || jsonb_build_object('Scheduled-At', to_char(due AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS"Z"')))::json
$$;

-- is_under_way reports whether a run of a schedule may still have its effect. Only inboxes tell. If no
-- handler or consumer for the subject was seen for a day, or the inbox has forgotten the run, it counts as done. So does a run on the
-- schedule's former subject if that subject has no handler any more. A run that is listed as running is always under way.
CREATE OR REPLACE FUNCTION jetbox.is_under_way(subject text, message_id uuid) RETURNS boolean LANGUAGE sql STABLE AS $$
	SELECT EXISTS (SELECT FROM jetbox.at_work r WHERE r.message_id = $2) OR jetbox.inbox_covers(jetbox.inbox_day(message_id))
		AND EXISTS (SELECT FROM jetbox.worker_handlers d -- a new or renamed stream has no consumer yet
			WHERE d.seen_at > now() - interval '1 day' AND NOT d.fallback AND jetbox.matches(subject, array_remove(d.known, '>'))
			UNION ALL SELECT FROM jetbox.consumer c JOIN jetbox.relay_stream s ON s.name = c.stream
			WHERE subject ~ s.takes AND c.seen_at > now() - interval '1 day' AND (coalesce(c.filters, '{}') = '{}' OR EXISTS (
				SELECT FROM unnest(c.filters) f WHERE f ~ '^[A-Za-z0-9_.*>-]+$' AND subject ~ ('^' || replace(replace(replace(f, '.', '[.]'), '*', '[^.]+'), '>', '.+') || '$'))))
		AND NOT EXISTS (SELECT FROM jetbox.ended(ARRAY[message_id]))
		AND NOT EXISTS (SELECT FROM jetbox.outbox o WHERE o.message_id = $2 AND o.subject <> $1
			AND (SELECT NOT bool_or(jetbox.matches(o.subject, d.known) OR o.subject ~ d.subjects) FROM jetbox.worker_handlers d))
$$;

-- supersede_run gives up a schedule's run if it is waiting for the retry of a failed attempt, and returns whether the run can no longer
-- start. A worker then makes it a dead letter, as it does after a final answer. A retry that is nearly due may already be starting,
-- so it is left alone.
CREATE OR REPLACE FUNCTION jetbox.supersede_run(run uuid) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
	latest CONSTANT tid[] := ARRAY (SELECT DISTINCT ON (f.consumer) f.ctid FROM jetbox.failed_attempt f WHERE f.message_id = run ORDER BY f.consumer, f.failed_at DESC);
	waiting CONSTANT tid[] := ARRAY (SELECT f.ctid FROM jetbox.failed_attempt f WHERE f.ctid = ANY (latest)
		AND (f.kind = 'final' OR f.kind IN ('failed', 'crashed', 'disconnected') AND f.retry_at > clock_timestamp() + interval '200 milliseconds') FOR UPDATE SKIP LOCKED);
BEGIN
	IF latest = '{}' OR cardinality(waiting) < cardinality(latest) THEN
		RETURN false;
	END IF;
	UPDATE jetbox.failed_attempt f SET kind = 'final', superseded = true, retry_at = now(), error = 'the next run of the schedule was due before the retry: ' || f.error
	WHERE f.ctid = ANY (waiting) AND f.kind <> 'final';
	UPDATE jetbox.postponed p SET due_at = now() WHERE p.message_id = run AND p.leased_by IS NULL;
	PERFORM jetbox.give_back(ARRAY[run], ARRAY[interval '0'], keep_keys => true), jetbox.announce()
	FROM (SELECT FROM jetbox.waiting w WHERE w.message_id = run AND w.turn_at IS NULL AND w.parked_for IS NULL FOR UPDATE SKIP LOCKED) w;
	RETURN true;
END $$;

-- last_success returns when a run of a schedule last succeeded, given the schedule's columns message_id and succeeded_at. Store
-- the result in succeeded_at whenever message_id is replaced.
CREATE OR REPLACE FUNCTION jetbox.last_success(last_run uuid, succeeded_at timestamptz) RETURNS timestamptz LANGUAGE sql STABLE AS $$
	SELECT greatest(succeeded_at, (SELECT max(e.ended_at) FROM jetbox.ends(ARRAY[last_run]) e WHERE e.ended_as = 'done'))
$$;

-- run_now puts a schedule's message into the outbox at once, beside its times, and returns the
-- message's ID: NULL where there is no such schedule. The schedule remembers this run as its last
-- one, unless another one is under way. Who calls it need not read payloads.
CREATE OR REPLACE FUNCTION jetbox.run_now(wanted text) RETURNS uuid
LANGUAGE sql SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
	WITH run AS MATERIALIZED (
		SELECT *, jetbox.uuidv7() AS id FROM jetbox.repeat WHERE name = wanted FOR UPDATE
	), noted AS (
		UPDATE jetbox.repeat r SET last_at = now(), message_id = run.id, succeeded_at = jetbox.last_success(r.message_id, r.succeeded_at) FROM run
		WHERE r.name = run.name AND (run.last_at IS NULL OR NOT jetbox.is_under_way(run.subject, run.message_id))
	)
	INSERT INTO jetbox.outbox (message_id, subject, key, headers, payload, payload_bytes, content_type)
	SELECT id, subject, key, jetbox.scheduled_at(headers, now()), payload, payload_bytes, content_type FROM run
	RETURNING message_id
$$;

-- next_repeat returns when a schedule next has something for the relay to do. A schedule
-- without a next time has it now. It returns NULL if there is none, and while someone locks the
-- table: the caller must renew the relay's lease.
CREATE OR REPLACE FUNCTION jetbox.next_repeat() RETURNS timestamptz
LANGUAGE plpgsql STABLE SET lock_timeout = '50ms' AS $$
BEGIN
	RETURN (SELECT min(coalesce(next_at, now())) FROM jetbox.repeat WHERE NOT paused AND (next_at IS NOT NULL OR error IS NULL));
EXCEPTION WHEN lock_not_available THEN
	RETURN NULL;
END $$;
