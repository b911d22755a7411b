-- Which of a rule's waiting messages get the next turns. turns.sql explains the tables.

DROP FUNCTION IF EXISTS jetbox.subject_budget(jetbox.subject, int), jetbox.next_turns(text, int, timestamptz, boolean);

-- counted_turns returns the number of turns that count toward the concurrency limit of the rule s. Turns on the subjects in unhandled do
-- not, because no worker can start them. Under a limit for all jobs, neither do the jobs that are waiting for an answer.
CREATE OR REPLACE FUNCTION jetbox.counted_turns(s jetbox.subject, unhandled text[]) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
	for_all CONSTANT boolean := jetbox.is_for_all_jobs(s.pattern);
BEGIN
	RETURN (SELECT count(*) FROM jetbox.live_waiting w WHERE w.pattern = s.pattern AND w.turn_at IS NOT NULL AND NOT w.exempt AND w.subject <> ALL (unhandled)
		AND NOT (for_all AND EXISTS (SELECT FROM jetbox.awaited a WHERE a.message_id = w.message_id AND NOT a.early OFFSET 0)));
END $$;

-- subject_budget returns how many messages the rate limit and the concurrency limit of the rule s allow to start now. The result
-- does not exceed the argument most.
CREATE OR REPLACE FUNCTION jetbox.subject_budget(s jetbox.subject, most int, unhandled text[] DEFAULT '{}') RETURNS int LANGUAGE plpgsql AS $$
BEGIN
	IF s.per_second IS NOT NULL THEN -- wait for 50 ms worth of tokens, because giving ten turns costs little more than giving one
		SELECT CASE WHEN r.tokens < ceil(s.per_second / 20) THEN 0 ELSE least(most, r.tokens, r.room) END INTO most
		FROM jetbox.rate_state(s.per_second, s.burst, s.paid_until, s.unstarted, s.starts) r;
	END IF;
	IF most > 0 AND s.at_once IS NOT NULL THEN
		RETURN least(most, s.at_once - jetbox.counted_turns(s, unhandled));
	END IF;
	RETURN most;
END $$;

-- cannot_start reports whether a message would only waste its turn, because it is paused, has no handler or has been cancelled.
-- An answered message only has to be recorded, which is possible during a pause.
CREATE OR REPLACE FUNCTION jetbox.cannot_start(id uuid, subject text, key text) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
	RETURN jetbox.parked_until(subject, key, NULL) > now() AND NOT jetbox.is_answered(id) OR jetbox.is_withdrawn(id, subject);
END $$;

-- is_withdrawn reports whether a message of a work queue has been cancelled. On other streams, another consumer may still need the message.
CREATE OR REPLACE FUNCTION jetbox.is_withdrawn(id uuid, subject text) RETURNS boolean LANGUAGE sql STABLE AS $$
	SELECT CASE WHEN EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = id AND i.day = jetbox.inbox_day(id) AND i.cancelled OFFSET 0)
		THEN jetbox.is_queue(subject) ELSE false END
$$;

-- set_aside removes or parks the messages that cannot start, among the next messages of the given lines. It checks many more messages
-- than a limit would let through, so that the messages behind them get their turns soon. idle lists the messages that are already known
-- not to start. The caller does not pass ordered lines, because their first message blocks the rest anyway.
CREATE OR REPLACE FUNCTION jetbox.set_aside(wanted text, lines text[], idle uuid[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
	ids CONSTANT uuid[] := idle || ARRAY (SELECT w.message_id FROM unnest(lines) AS l (line) CROSS JOIN LATERAL (
		SELECT w.message_id FROM unnest(jetbox.line_priorities(wanted, l.line)) p CROSS JOIN LATERAL (
			SELECT w.message_id FROM jetbox.live_waiting w WHERE w.pattern = wanted AND w.line = l.line AND w.turn_at IS NULL AND w.priority = p AND w.due_at <= now()
			ORDER BY w.due_at, w.id LIMIT 2000 / cardinality(lines) FOR UPDATE SKIP LOCKED) w
		LIMIT 2000 / cardinality(lines)) w);
BEGIN
	PERFORM jetbox.end_turns(ARRAY (SELECT w.message_id FROM jetbox.waiting w WHERE w.message_id = ANY (ids) AND jetbox.is_withdrawn(w.message_id, w.subject)));
	PERFORM jetbox.park(ARRAY (SELECT w.message_id FROM jetbox.waiting w WHERE w.message_id = ANY (ids) AND jetbox.cannot_start(w.message_id, w.subject, w.key)), NULL);
END $$;

-- next_turns chooses up to most messages of a pattern that may be published now. give_turns calls it under a lock, because two
-- concurrent calls would both use the remaining capacity of a limit.
--
-- After subject_budget has applied the limits of the whole subject, and next_lines has chosen the lines, one statement runs these steps.
-- They are not separate statements, because they would each have to pass over the lines again.
--
-- 1. lines: the place of each line, and how many turns its rate limit allows.
-- 2. offered: the next messages of each line. An ordered line offers one, the message with the lowest id, if it is due and no
--    message of the line has its turn. Any other line offers as many as its concurrency limit and its tokens allow. may is false for a
--    debounced message that could still be merged, for a message that another transaction has locked, and for an idle message, which
--    cannot start and is set aside afterwards. With priorities, the lines offer more messages than can start, because a line's
--    second message may be less urgent than the first message of the next line.
-- 3. candidates: the most urgent offers are taken, unless a line that has not been asked may have a more urgent message.
-- 4. visited, removed, consumed: a line keeps its place if the budget has not reached it. The others lose their entries, and pay their tokens.
-- 5. unfinished, not_due: add new entries for the lines that have more messages. Without an entry, the rest of such a line would wait
--    until another message arrives.
--
-- A message with a unique_key has to wait for all messages that were committed before it was due, because they may have to be merged with
-- it. The relay has read everything that was committed before read_until, and merged says that merge_waiting has looked at all of it.
CREATE OR REPLACE FUNCTION jetbox.next_turns(wanted text, most int, read_until timestamptz, merged boolean, unhandled text[] DEFAULT '{}',
	OUT ids uuid[], OUT looked int)
LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
DECLARE
	s jetbox.subject;
	only_fair boolean;
	next record;
	offers int;
	check_parked boolean;
	check_cancelled boolean;
	idle_ids uuid[];
	idle_lines text[];
BEGIN
	ids := '{}';
	looked := 0;
	SELECT * INTO s FROM jetbox.subject WHERE pattern = wanted;
	IF s.ordered AND EXISTS (SELECT FROM jetbox.rule_change c WHERE c.pattern = wanted) THEN
		RETURN; -- earlier messages of a key may still be in the line of another rule
	END IF;
	only_fair := coalesce(s.fair AND s.at_once_per_key IS NULL, false);
	IF only_fair THEN -- Each key has one turn, apart from its messages that are waiting for an answer. Messages without a key share one.
		s.at_once_per_key := 1;
	END IF;
	most := jetbox.subject_budget(s, most, unhandled);
	IF most <= 0 THEN -- the entries must not pile up until the limit has room again
		looked := (NOT jetbox.rank_lines(wanted))::int;
		RETURN;
	END IF;
	next := jetbox.next_lines(wanted, greatest(most, jetbox.line_window()), s.per_second IS NOT NULL OR coalesce(s.per_second_per_key < 1, false));
	IF coalesce(next.entries, '{}') = '{}' THEN
		looked := num_nonnulls(next.entries);
		RETURN;
	END IF;
	IF s.pattern IS NOT NULL THEN
		PERFORM FROM jetbox.subject r WHERE r.pattern = wanted AND r.version = s.version FOR NO KEY UPDATE SKIP LOCKED;
		IF NOT FOUND THEN
			RETURN; -- another transaction is changing this rule
		END IF;
	END IF;
	IF s.ordered AND NOT s.skip_dead AND EXISTS (SELECT FROM jetbox.repeat r WHERE r.key IS NULL) THEN
		PERFORM jetbox.pass_keyless_letters(wanted, next.entries);
	END IF;
	offers := most;
	IF next.prioritized THEN
		offers := most + least(20 * jetbox.line_window(), most * CASE WHEN s.ordered THEN 1 ELSE least(most, s.at_once_per_key) END);
	END IF;
	IF s.per_second_per_key IS NOT NULL THEN
		PERFORM jetbox.note_key_starts(s, ARRAY (SELECT l.line FROM jetbox.waiting_line l WHERE l.ctid = ANY (next.entries)), unhandled);
	END IF;
	-- Under other rules, a cancelled message wastes its turn only for a moment, so the check would cost more than it saves.
	check_cancelled := num_nonnulls(s.per_second, s.per_second_per_key) > 0;
	check_parked := unhandled <> '{}' AND wanted <> '' OR EXISTS (SELECT FROM jetbox.subject_pause p WHERE p.until > now());
	WITH lines AS MATERIALIZED (
		SELECT l.*, r.* FROM (
			SELECT l.*, row_number() OVER (ORDER BY l.priority DESC, l.since) AS place FROM (
				SELECT l.line, array_agg(l.ctid) AS entries, min(coalesce(l.since, l.look_at)) AS since, CASE WHEN next.prioritized THEN max(l.priority) ELSE 0 END AS priority
				FROM jetbox.waiting_line l WHERE l.ctid = ANY (next.entries) GROUP BY l.line) l) l
		LEFT JOIN LATERAL (
			SELECT r.empty_at, least(r.tokens, r.room) AS tokens, r.room, r.opens_at, coalesce(p.unstarted, 0) AS unstarted
			FROM (SELECT) one LEFT JOIN jetbox.waiting_pace p ON p.pattern = wanted AND p.line = l.line
			CROSS JOIN LATERAL jetbox.rate_state(s.per_second_per_key, s.burst, coalesce(p.paid_until, '-infinity'), coalesce(p.unstarted, 0), p.starts) r
			WHERE l.line <> '' AND s.per_second_per_key IS NOT NULL OFFSET 0) r ON true
	), offered AS MATERIALIZED (
		SELECT w.message_id, l.line, l.place, l.priority, w.urgency, l.since, w.due_at, w.id, i.idle, k.locked, NOT i.idle AND NOT k.locked AND (w.unique_key IS NULL OR w.due_at <= read_until AND (merged OR NOT EXISTS (SELECT FROM jetbox.waiting n
			WHERE n.subject = w.subject AND n.unique_key = w.unique_key AND n.due_at IS NULL AND n.arrived_at <= read_until OFFSET 0))) AS may
		FROM lines l CROSS JOIN LATERAL (
			-- The first one may have been committed after a later one got its turn.
			(SELECT w.message_id, w.id, l.priority AS urgency, w.subject, w.key, w.unique_key, w.due_at, w.due_at <= now() AND NOT EXISTS (SELECT FROM jetbox.live_waiting a
				WHERE a.pattern = wanted AND a.line = l.line AND a.turn_at IS NOT NULL) AS is_next FROM jetbox.live_waiting w
			WHERE s.ordered AND l.line <> '' AND w.pattern = wanted AND w.line = l.line AND NOT (s.skip_dead AND w.due_at IS NOT DISTINCT FROM 'infinity')
			ORDER BY w.id LIMIT least(1, l.tokens))
			UNION ALL
			SELECT free.*, true FROM (SELECT w.* FROM unnest(CASE WHEN next.prioritized THEN jetbox.line_priorities(wanted, l.line) ELSE '{0}' END) p CROSS JOIN LATERAL (
				SELECT w.message_id, w.id, w.priority, w.subject, w.key, w.unique_key, w.due_at FROM jetbox.live_waiting w
				WHERE w.pattern = wanted AND w.line = l.line AND w.turn_at IS NULL AND w.priority = p AND w.due_at <= now()
				ORDER BY w.due_at, w.id LIMIT (SELECT most) FOR UPDATE SKIP LOCKED) w -- a worker has locked the successors that it has prefetched
			WHERE NOT coalesce(s.ordered AND l.line <> '', false)
			LIMIT CASE WHEN l.line = '' AND s.fair IS NOT TRUE THEN most ELSE greatest(0, least(most, l.tokens, s.at_once_per_key
				- (SELECT count(*) FROM jetbox.live_waiting a WHERE a.pattern = wanted AND a.line = l.line AND a.turn_at IS NOT NULL AND a.subject <> ALL (unhandled)
					AND NOT (only_fair AND EXISTS (SELECT FROM jetbox.awaited v WHERE v.message_id = a.message_id AND NOT v.early OFFSET 0))))) END) free) w
		CROSS JOIN LATERAL (SELECT CASE WHEN w.is_next AND s.ordered AND l.line <> '' -- the first message of an ordered line must not be skipped
			THEN NOT EXISTS (SELECT FROM jetbox.waiting h WHERE h.message_id = w.message_id FOR UPDATE SKIP LOCKED) ELSE false END AS locked OFFSET 0) k
		CROSS JOIN LATERAL (SELECT CASE WHEN w.is_next AND NOT k.locked AND (check_parked OR check_cancelled AND EXISTS (
				SELECT FROM jetbox.inbox e WHERE e.message_id = w.message_id AND e.day = jetbox.inbox_day(w.message_id) OFFSET 0))
			THEN jetbox.cannot_start(w.message_id, w.subject, w.key) ELSE false END AS idle OFFSET 0) i
		WHERE w.is_next
		LIMIT offers
	), reach AS MATERIALIZED ( -- the place of the last line that has been asked, and the highest priority that the lines behind it can have
		SELECT CASE WHEN count(*) = offers THEN max(o.place) END AS place,
			CASE WHEN count(*) = offers THEN min(o.priority) WHEN next.is_partial THEN (SELECT min(l.priority) FROM lines l) ELSE -100 END AS priority
		FROM offered o
	), candidates AS MATERIALIZED (
		SELECT o.message_id, o.line, o.idle, o.locked, o.may,
			row_number() OVER (ORDER BY o.urgency DESC, o.since, o.due_at, o.id) <= most AND o.urgency >= (SELECT r.priority FROM reach r) AS taken
		FROM offered o
	), visited AS MATERIALIZED (
		SELECT l.*, coalesce(v.n, 0) AS n, v.taken, v.complete, v.locked FROM lines l LEFT JOIN (
			SELECT d.line, count(*) FILTER (WHERE d.taken AND d.may)::int AS n, bool_or(d.taken) AS taken,
				bool_and(d.may) FILTER (WHERE d.taken) AS complete, bool_or(d.locked AND d.taken) AS locked
			FROM candidates d GROUP BY d.line) v ON v.line = l.line
		WHERE coalesce(v.taken, l.tokens = 0 OR (l.place > (SELECT r.place FROM reach r)) IS NOT TRUE)
	), removed AS (
		DELETE FROM jetbox.waiting_line WHERE ctid = ANY (ARRAY (SELECT unnest(l.entries) FROM visited l)) RETURNING 1
	), consumed AS (
		INSERT INTO jetbox.waiting_pace (pattern, line, paid_until, unstarted)
		SELECT wanted, l.line, jetbox.bucket_consume(s.per_second_per_key, l.empty_at, l.n), l.unstarted + l.n FROM visited l WHERE l.n > 0 AND l.tokens IS NOT NULL
		ON CONFLICT ON CONSTRAINT waiting_pace_pkey DO UPDATE SET paid_until = excluded.paid_until, unstarted = excluded.unstarted
	), unfinished AS ( -- the rate limit or the budget has left messages behind, or they could still be merged
		INSERT INTO jetbox.waiting_line (era, pattern, line, look_at, since, priority)
		SELECT (SELECT jetbox.current_era()), wanted, l.line, t.at, CASE WHEN t.at > now() THEN t.at END, CASE WHEN t.at > now() THEN -101 END
		FROM visited l CROSS JOIN LATERAL (SELECT CASE
			-- Only a start can make room. take_turns reports that, but only when its transaction commits.
			WHEN l.room <= l.n AND l.opens_at IS NULL THEN now() + CASE WHEN l.n > 0 THEN interval '100 milliseconds' ELSE interval '5 seconds' END
			WHEN l.tokens <= l.n THEN greatest(jetbox.bucket_consume(s.per_second_per_key, l.empty_at, l.n + 1), CASE WHEN l.room <= l.n THEN l.opens_at END)
			WHEN l.locked THEN now() + interval '250 milliseconds'
			WHEN NOT l.complete THEN now() + interval '10 milliseconds'
			WHEN l.taken AND (SELECT count(*) >= most OR NOT bool_and(d.taken) FROM candidates d) THEN now() END AS at OFFSET 0) t
		WHERE t.at IS NOT NULL AND (SELECT count(*) FROM removed) > 0 -- the old entries have to be gone first
		ON CONFLICT (era, pattern, line) WHERE priority IS NOT NULL DO UPDATE SET look_at = excluded.look_at, since = excluded.since, priority = excluded.priority
	), not_due AS ( -- A message that is not due yet normally has an entry for its due time, but the clock may have been set back after that entry was removed.
		INSERT INTO jetbox.waiting_line (pattern, line, look_at)
		SELECT wanted, l.line, w.due_at FROM visited l CROSS JOIN LATERAL ( -- look_again does the same for other priorities
			SELECT w.due_at FROM jetbox.live_waiting w WHERE w.pattern = wanted AND w.line = l.line AND w.turn_at IS NULL AND w.priority = 0 AND w.due_at > now()
			ORDER BY w.due_at LIMIT 1) w
		WHERE w.due_at < 'infinity' AND NOT EXISTS (
			SELECT FROM jetbox.live_waiting_line have WHERE have.pattern = wanted AND have.look_at = w.due_at AND have.line = l.line OFFSET 0)
	)
	SELECT coalesce(array_agg(d.message_id) FILTER (WHERE d.may), '{}'), (SELECT count(*) FROM removed),
		array_agg(d.message_id) FILTER (WHERE d.idle), array_agg(DISTINCT d.line) FILTER (WHERE d.idle AND NOT coalesce(s.ordered AND d.line <> '', false))
	INTO ids, looked, idle_ids, idle_lines FROM candidates d WHERE d.taken;
	IF s.per_second IS NOT NULL AND ids <> '{}' THEN
		UPDATE jetbox.subject SET unstarted = unstarted + cardinality(ids),
			paid_until = jetbox.bucket_consume(per_second, jetbox.bucket_reserve(per_second, paid_until, unstarted, burst), cardinality(ids))
		WHERE pattern = wanted;
	END IF;
	IF idle_ids IS NOT NULL THEN
		PERFORM jetbox.set_aside(wanted, idle_lines, idle_ids);
	END IF;
END $$;
