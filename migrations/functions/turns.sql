-- Order, limits and unique keys: which of the waiting messages may be published next. "Turns" in docs/design.md shows a message's way, and
-- the tables are in 00022_turns.sql.
--
-- jetbox.waiting has a row for each message to which a rule of jetbox.subject or a unique_key applies, from the time when the relay has
-- read the message until it has ended. Rows with the same pattern and line form a queue, which is called a line here. pattern names the
-- rule. If the rule applies to each key, line is the key, and otherwise it is ''. Two columns give the state of a row:
--
--   due_at IS NULL                     new: merge_waiting has yet to look at its unique_key
--   due_at in the future               waits for its time
--   due_at <= now(), turn_at IS NULL   waits for its turn
--   turn_at IS NOT NULL                has its turn: it is in the stream, or a worker runs it
--   due_at = 'infinity'                a dead letter that blocks its ordered key
--
-- jetbox.waiting_line says which lines the relay has to look at, and when. Every change after which another message of a line may be
-- published inserts a row there. So the relay's work depends on the number of changes, and not on how many lines or messages wait.

-- A rate limit is a token bucket that holds one second's worth of tokens, or one token if the rate is lower than one per second. Its state
-- is a single timestamp, paid_until: the time at which the bucket was empty, if it has been refilling ever since.
DROP FUNCTION IF EXISTS jetbox.affordable(float8, timestamptz), jetbox.pay(float8, timestamptz, int), jetbox.unused(float8, timestamptz);

-- bucket_empty_at returns paid_until, moved forward so that the bucket does not overflow. A time far in the future is ignored, because
-- it was written before the clock was set back.
CREATE OR REPLACE FUNCTION jetbox.bucket_empty_at(per_second float8, paid_until timestamptz) RETURNS timestamptz
LANGUAGE sql STABLE AS $$
	SELECT greatest(CASE WHEN paid_until < now() + greatest(1, 1 / per_second) * interval '1 second' THEN paid_until END,
		now() - greatest(1, 1 / per_second) * interval '1 second')
$$;

-- bucket_tokens returns the number of available tokens, or NULL if there is no rate limit.
CREATE OR REPLACE FUNCTION jetbox.bucket_tokens(per_second float8, paid_until timestamptz) RETURNS int
LANGUAGE sql STABLE AS $$
	SELECT floor(greatest(0, extract(epoch FROM now() - jetbox.bucket_empty_at(per_second, paid_until))) * per_second + 0.001)::int -- an interval is rounded
$$;

-- bucket_consume returns the new value of paid_until after n tokens have been consumed.
CREATE OR REPLACE FUNCTION jetbox.bucket_consume(per_second float8, paid_until timestamptz, n int) RETURNS timestamptz
LANGUAGE sql STABLE AS $$
	SELECT coalesce(jetbox.bucket_empty_at(per_second, paid_until) + n / per_second * interval '1 second', paid_until)
$$;

-- subject_budget returns how many messages the rate limit and the concurrency limit of the rule s allow to start now. The result
-- does not exceed the argument most.
CREATE OR REPLACE FUNCTION jetbox.subject_budget(s jetbox.subject, most int) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
	tokens CONSTANT int := jetbox.bucket_tokens(s.per_second, s.paid_until);
	-- While no worker is running, at most ten seconds' worth of rate-limited messages accumulate in the stream.
	concurrency CONSTANT int := least(s.at_once, ceil(10 * s.per_second));
BEGIN
	IF tokens < ceil(s.per_second / 20) THEN -- wait for 50 ms worth of tokens, because giving ten turns costs little more than giving one
		RETURN 0;
	ELSIF concurrency IS NULL THEN
		RETURN most;
	END IF;
	RETURN least(most, tokens, concurrency - (SELECT count(*) FROM jetbox.waiting w WHERE w.pattern = s.pattern AND w.turn_at IS NOT NULL));
END $$;

-- next_turns chooses up to most messages of a pattern that may be published now. give_turns calls it, and locks jetbox.subject before: two
-- calls at once would both use the room that a limit has left.
--
-- jetbox.waiting_line has an entry for each line in which something has changed. After subject_budget has applied the limits of the whole
-- subject, one statement runs these steps. They are not separate statements, because they would each have to pass over the lines again.
--
-- 1. changed: removes the entries that are due, oldest first. That order makes keys take turns fairly. The later steps see only these lines.
-- 2. lines: the tokens in each line's bucket.
-- 3. candidates: the next messages of each line. An ordered line has one candidate, the message with the lowest id, if it is due and no
--    message of the line has its turn. Any other line has as many as its concurrency limit and its tokens allow. may is false for a
--    debounced message that could still be merged.
-- 4. chosen, consumed: count the messages that start in each line, and take their tokens.
-- 5. unfinished, not_due: add new entries for the lines that have more messages. Without an entry, the rest of such a line would wait
--    until another message arrives.
--
-- A message with a unique_key has to wait for all messages that were committed before it was due, because they may have to be merged with
-- it. The relay has read everything that was committed before read_until, and merged says that merge_waiting has looked at all of it.
CREATE OR REPLACE FUNCTION jetbox.next_turns(wanted text, most int, read_until timestamptz, merged boolean, OUT ids uuid[], OUT looked int)
LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
DECLARE
	s jetbox.subject;
BEGIN
	ids := '{}';
	looked := 0;
	SELECT * INTO s FROM jetbox.subject WHERE pattern = wanted;
	s.at_once_per_key := least(s.at_once_per_key, ceil(10 * s.per_second_per_key)); -- as in subject_budget
	IF s.fair THEN -- Messages without a key share one turn.
		s.at_once_per_key := coalesce(s.at_once_per_key, 1);
	END IF;
	most := jetbox.subject_budget(s, most);
	IF most <= 0 THEN
		RETURN;
	END IF;
	WITH changed AS (
		DELETE FROM jetbox.waiting_line WHERE ctid = ANY (ARRAY (
			SELECT l.ctid FROM jetbox.waiting_line l WHERE l.pattern = wanted AND l.look_at <= now() ORDER BY l.look_at LIMIT greatest(most, 100)))
		RETURNING line, look_at
	), lines AS MATERIALIZED (
		SELECT l.line, min(l.look_at) AS since,
			CASE WHEN l.line <> '' THEN jetbox.bucket_tokens(s.per_second_per_key, coalesce(min(p.paid_until), '-infinity')) END AS tokens
		FROM changed l LEFT JOIN jetbox.waiting_pace p ON p.pattern = wanted AND p.line = l.line
		GROUP BY l.line ORDER BY since
	), candidates AS MATERIALIZED (
		SELECT w.message_id, l.line, w.unique_key IS NULL OR w.due_at <= read_until AND (merged OR NOT EXISTS (SELECT FROM jetbox.waiting n
			WHERE n.subject = w.subject AND n.unique_key = w.unique_key AND n.due_at IS NULL AND n.arrived_at <= read_until OFFSET 0)) AS may
		FROM lines l CROSS JOIN LATERAL (
			-- The first one may have been committed after a later one got its turn.
			(SELECT w.message_id, w.subject, w.unique_key, w.due_at, w.due_at <= now() AND NOT EXISTS (SELECT FROM jetbox.waiting a
				WHERE a.pattern = wanted AND a.line = l.line AND a.turn_at IS NOT NULL) AS is_next FROM jetbox.waiting w
			WHERE s.ordered AND l.line <> '' AND w.pattern = wanted AND w.line = l.line AND NOT (s.skip_dead AND w.due_at IS NOT DISTINCT FROM 'infinity')
			ORDER BY w.id LIMIT least(1, l.tokens))
			UNION ALL
			SELECT free.*, true FROM (SELECT w.message_id, w.subject, w.unique_key, w.due_at FROM jetbox.waiting w
			WHERE NOT coalesce(s.ordered AND l.line <> '', false) AND w.pattern = wanted AND w.line = l.line AND w.turn_at IS NULL AND w.due_at <= now()
			ORDER BY w.due_at, w.id
			LIMIT CASE WHEN l.line = '' AND NOT s.fair THEN most ELSE greatest(0, least(most, l.tokens, s.at_once_per_key
				- (SELECT count(*) FROM jetbox.waiting a WHERE a.pattern = wanted AND a.line = l.line AND a.turn_at IS NOT NULL))) END
			FOR UPDATE SKIP LOCKED) free) w -- a worker has locked what it takes along
		WHERE w.is_next
		LIMIT most
	), chosen AS MATERIALIZED (
		SELECT d.line, count(*) FILTER (WHERE d.may)::int AS n, bool_and(d.may) AS complete FROM candidates d GROUP BY d.line
	), consumed AS (
		INSERT INTO jetbox.waiting_pace AS p (pattern, line, paid_until)
		SELECT wanted, v.line, jetbox.bucket_consume(s.per_second_per_key, '-infinity', v.n) FROM chosen v
		WHERE s.per_second_per_key IS NOT NULL AND v.line <> ''
		ON CONFLICT ON CONSTRAINT waiting_pace_pkey DO UPDATE
		SET paid_until = excluded.paid_until + greatest(jetbox.bucket_empty_at(s.per_second_per_key, p.paid_until) - jetbox.bucket_empty_at(s.per_second_per_key, '-infinity'), '0')
	), unfinished AS ( -- the rate limit or the budget has left messages behind, or they could still be merged
		INSERT INTO jetbox.waiting_line (pattern, line, look_at)
		SELECT wanted, l.line, CASE WHEN l.tokens <= coalesce(v.n, 0) THEN now() + interval '1 second' / s.per_second_per_key
			WHEN v.n IS NULL THEN l.since WHEN NOT v.complete THEN now() + interval '10 milliseconds' ELSE now() END
		FROM lines l LEFT JOIN chosen v ON v.line = l.line
		WHERE l.tokens <= coalesce(v.n, 0) OR NOT v.complete OR (SELECT count(*) FROM candidates) = most
	), not_due AS ( -- A message that is not due yet normally has an entry for its due time, but the clock may have been set back after that entry was removed.
		INSERT INTO jetbox.waiting_line (pattern, line, look_at)
		SELECT wanted, l.line, w.due_at FROM lines l CROSS JOIN LATERAL (
			SELECT w.due_at FROM jetbox.waiting w WHERE w.pattern = wanted AND w.line = l.line AND w.turn_at IS NULL AND w.due_at > now()
			ORDER BY w.due_at LIMIT 1) w
		WHERE w.due_at < 'infinity' AND NOT EXISTS (
			SELECT FROM jetbox.waiting_line have WHERE have.pattern = wanted AND have.look_at = w.due_at AND have.line = l.line OFFSET 0)
	)
	SELECT coalesce(array_agg(d.message_id) FILTER (WHERE d.may), '{}'), (SELECT count(*) FROM changed) INTO ids, looked FROM candidates d;
	UPDATE jetbox.subject SET paid_until = jetbox.bucket_consume(per_second, paid_until, cardinality(ids))
	WHERE pattern = wanted AND per_second IS NOT NULL AND ids <> '{}';
END $$;

-- give_turns has the relay publish the messages whose turn has come. The table lock lets one
-- relay at a time do that: two would give one turn too many. All that was committed before read_until has been
-- read. more says that it pays to look again soon.
--
-- A turn's row in the outbox has the same time as the turn. If the stream loses or drops the row, the relay can tell from that whether the
-- message has got another turn since. Two readings of the clock would not do, because it may be set back between them.
CREATE OR REPLACE FUNCTION jetbox.give_turns(read_until timestamptz, OUT more boolean, OUT at_work boolean, OUT waiting boolean)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET lock_timeout = '1s' AS $$
DECLARE
	most CONSTANT int := 2000;
	here text COLLATE "C" := '';
	chosen uuid[] := '{}';
	these record;
BEGIN
	LOCK TABLE jetbox.subject IN SHARE ROW EXCLUSIVE MODE;
	more := jetbox.merge_waiting();
	LOOP
		SELECT l.pattern INTO here FROM jetbox.waiting_line l WHERE l.pattern >= here ORDER BY l.pattern LIMIT 1;
		EXIT WHEN NOT FOUND;
		SELECT * INTO these FROM jetbox.next_turns(here, most, read_until, NOT more);
		chosen := chosen || these.ids;
		more := more OR these.looked > 0;
		here := here || chr(1);
	END LOOP;
	IF chosen <> '{}' THEN
		chosen := jetbox.without_paused(chosen);
		WITH mine AS (
			UPDATE jetbox.waiting w SET turn_at = now()
			WHERE w.message_id = ANY (chosen) AND coalesce(w.turn_at IS NULL AND w.due_at <= now(), false) -- it may be dead by now
			RETURNING id, message_id, subject, key, headers, payload, payload_bytes, content_type)
		INSERT INTO jetbox.outbox (message_id, subject, key, headers, payload, payload_bytes, content_type, resend, turn, created_at)
		SELECT message_id, subject, key, headers, payload, payload_bytes, content_type, true, l.installation, now()
		FROM mine CROSS JOIN jetbox.relay_lease l ORDER BY id;
	END IF;
	at_work := EXISTS (SELECT FROM jetbox.waiting w WHERE w.turn_at IS NOT NULL);
	waiting := at_work OR EXISTS (SELECT FROM jetbox.waiting);
END $$;

-- analyze_waiting updates the statistics of jetbox.waiting if they say that it is nearly empty, and it is not. That is normal at the start
-- of a burst, and autovacuum would take up to a minute to notice. Until then, all indexes would cost the same to the planner, and it might
-- choose one that has to be read from end to end.
CREATE OR REPLACE FUNCTION jetbox.analyze_waiting() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
	IF (SELECT c.reltuples BETWEEN 0 AND 100 FROM pg_catalog.pg_class c WHERE c.oid = 'jetbox.waiting'::regclass) THEN
		IF EXISTS (SELECT FROM jetbox.waiting OFFSET 500) THEN
			ANALYZE (SKIP_LOCKED) jetbox.waiting (message_id, pattern, line, turn_at);
		END IF;
	END IF;
END $$;

-- take_turns says which of ids have their turn. The others have to wait: they get another one.
-- givers names the installation that gave each turn. If this one does not know a message whose
-- turn it has given, a failover has taken that back, or another consumer has done the message. It
-- cannot judge the turns of others.
-- A message that has expired has left its turn to the next one. If it comes again, as after a restore, it does not run any more.
-- From here on the messages are at work, and another one with the same unique_key may wait.
CREATE OR REPLACE FUNCTION jetbox.take_turns(ids uuid[], givers text[]) RETURNS TABLE (id uuid, may boolean)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
	IF EXISTS (SELECT FROM jetbox.relay_dropped) THEN -- a stream has a max_age
		PERFORM jetbox.end_turns(ARRAY (SELECT e.id FROM jetbox.ends(ids) e WHERE e.ended_as = 'expired'));
	END IF;
	IF EXISTS (SELECT FROM jetbox.waiting w WHERE w.unique_key IS NOT NULL AND w.due_at IS NOT NULL) THEN -- as waiting_unique_key has it
		UPDATE jetbox.waiting w SET unique_key = NULL WHERE w.message_id = ANY (ids) AND coalesce(w.unique_key IS NOT NULL AND w.turn_at IS NOT NULL, false);
	END IF;
	RETURN QUERY SELECT k.id, CASE WHEN w.id IS NOT NULL THEN w.turn_at IS NOT NULL OR w.due_at IS NOT DISTINCT FROM 'infinity' -- another consumer's dead letter
		ELSE k.giver <> (SELECT l.installation::text FROM jetbox.relay_lease l) OR EXISTS (SELECT FROM jetbox.ends(ARRAY[k.id]) e WHERE e.ended_as NOT IN ('expired', 'forgotten')) END
	FROM unnest(ids, givers) AS k (id, giver) LEFT JOIN LATERAL (
		SELECT w.id, w.turn_at, w.due_at FROM jetbox.waiting w WHERE w.message_id = k.id LIMIT 1) w ON true;
END $$;

-- end_turns removes messages that are done. A dead letter stays that holds up its key. If one of ids comes again
-- although a worker had passed its turn on, that worker is dead: the message that had the turn gets another one.
CREATE OR REPLACE FUNCTION jetbox.end_turns(ids uuid[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
	WITH ended AS (
		DELETE FROM jetbox.waiting w WHERE w.message_id = ANY (ids) AND w.due_at <> 'infinity'
		RETURNING w.pattern, w.line)
	INSERT INTO jetbox.waiting_line SELECT DISTINCT pattern, line, now() FROM ended;
	WITH freed AS (
		UPDATE jetbox.waiting w SET turn_at = NULL, carrier = NULL WHERE w.carrier = ANY (ids) RETURNING w.pattern, w.line)
	INSERT INTO jetbox.waiting_line SELECT pattern, line, now() FROM freed;
END $$;

-- give_back takes the turn from messages that have failed, until each one's next attempt. It returns
-- those that get another turn. The others wait here no longer, because another consumer has done them, or
-- they never waited in this database: the broker has to deliver them again.
CREATE OR REPLACE FUNCTION jetbox.give_back(ids uuid[], delays interval[]) RETURNS SETOF uuid
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
	RETURN QUERY WITH failed AS (
		UPDATE jetbox.waiting w SET turn_at = NULL, unique_key = NULL, due_at = clock_timestamp() + delay
		FROM unnest(ids, delays) AS f (id, delay) WHERE w.message_id = f.id AND w.due_at < 'infinity'
		RETURNING w.message_id, w.pattern, w.line, w.due_at
	), looks AS (
		INSERT INTO jetbox.waiting_line
		SELECT pattern, line, due_at FROM failed UNION ALL SELECT pattern, line, now() FROM failed) -- others have room now
	SELECT message_id FROM failed;
END $$;

-- hold_or_free_key lets a dead letter hold up its key, where jetbox.subject wants that, until the
-- letter is redriven or discarded. The message then gets another turn.
CREATE OR REPLACE FUNCTION jetbox.hold_or_free_key() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
	IF TG_OP = 'DELETE' AND NOT jetbox.inbox_covers(jetbox.inbox_day(OLD.message_id)) THEN -- no worker would take it
		UPDATE jetbox.waiting w SET due_at = now() WHERE w.message_id = OLD.message_id;
		PERFORM jetbox.end_turns(ARRAY[OLD.message_id]);
		RETURN NULL;
	ELSIF TG_OP = 'DELETE' THEN
		WITH freed AS (
			UPDATE jetbox.waiting w SET due_at = now() WHERE w.message_id = OLD.message_id AND w.due_at = 'infinity' RETURNING w.pattern, w.line)
		INSERT INTO jetbox.waiting_line SELECT pattern, line, now() FROM freed;
		RETURN NULL;
	END IF;
	WITH held AS (
		UPDATE jetbox.waiting w SET turn_at = NULL, due_at = 'infinity'
		FROM jetbox.subject s WHERE w.message_id = NEW.message_id AND s.pattern = w.pattern AND s.ordered AND NOT s.skip_dead AND w.line <> ''
		RETURNING w.pattern, w.line)
	INSERT INTO jetbox.waiting_line SELECT pattern, line, now() FROM held; -- one before it may have come late
	IF NOT FOUND THEN
		PERFORM jetbox.end_turns(ARRAY[NEW.message_id]);
	END IF;
	RETURN NULL;
END $$;

-- follow_rule has give_turns look at all that waits under a rule that was changed or removed. Dead
-- letters that it no longer lets hold up their keys make room.
CREATE OR REPLACE FUNCTION jetbox.follow_rule() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
	DELETE FROM jetbox.waiting w WHERE w.pattern = OLD.pattern AND w.due_at = 'infinity'
		AND NOT EXISTS (SELECT FROM jetbox.subject s WHERE s.pattern = w.pattern AND s.ordered AND NOT s.skip_dead);
	INSERT INTO jetbox.waiting_line SELECT DISTINCT w.pattern, w.line, now() FROM jetbox.waiting w WHERE w.pattern = OLD.pattern;
	RETURN NULL;
END $$;

-- subject_rules lists the patterns, and with "key" those that have a rule for each key. The
-- pattern that counts comes first. It returns NULL while someone locks the table: the caller
-- must renew the relay's lease.
CREATE OR REPLACE FUNCTION jetbox.subject_rules() RETURNS text[]
LANGUAGE plpgsql STABLE SET lock_timeout = '50ms' AS $$
BEGIN
	RETURN (SELECT coalesce(array_agg(pattern || CASE WHEN ordered OR fair OR num_nonnulls(at_once_per_key, per_second_per_key) > 0 THEN ' key' ELSE '' END
		ORDER BY length(pattern) DESC, pattern), '{}') FROM jetbox.subject);
EXCEPTION WHEN lock_not_available THEN
	RETURN NULL;
END $$;

REVOKE EXECUTE ON FUNCTION jetbox.bucket_empty_at(float8, timestamptz), jetbox.bucket_tokens(float8, timestamptz), jetbox.bucket_consume(float8, timestamptz, int), jetbox.subject_budget(jetbox.subject, int),
	jetbox.next_turns(text, int, timestamptz, boolean), jetbox.give_turns(timestamptz), jetbox.take_turns(uuid[], text[]),
	jetbox.end_turns(uuid[]), jetbox.give_back(uuid[], interval[]), jetbox.hold_or_free_key(), jetbox.follow_rule(), jetbox.analyze_waiting() FROM PUBLIC;
GRANT EXECUTE ON FUNCTION jetbox.give_turns(timestamptz), jetbox.subject_rules(), jetbox.analyze_waiting() TO jetbox_relay;
GRANT EXECUTE ON FUNCTION jetbox.take_turns(uuid[], text[]), jetbox.end_turns(uuid[]), jetbox.give_back(uuid[], interval[]) TO jetbox_worker;
GRANT EXECUTE ON FUNCTION jetbox.end_turns(uuid[]) TO jetbox_api, jetbox_operator;
