-- The order in which next_turns visits the lines of a rule. turns.sql explains the tables.
--
-- jetbox.waiting_line has three kinds of entry:
--
--   change    priority IS NULL   The line has changed, or will at look_at. Anyone inserts these, so a line can have many.
--   ranked    priority >= -100   The line is waiting for a visit. Lines are visited by priority, and then in the order of since.
--   sleeping  priority = -101    The line cannot continue before look_at, for example because it has no token.
--
-- Only the relay writes the last two kinds, and a line has at most one such entry. A line therefore has one place in the round-robin
-- order, however often it changes. If a rule has so few due entries that one visit covers them all, they are not ranked first.

-- line_window returns the least number of lines that next_turns reads at a time. The other bounds on its work derive from this number.
-- Tests lower it, so that a few keys behave like thousands.
CREATE OR REPLACE FUNCTION jetbox.line_window() RETURNS int LANGUAGE sql STABLE AS $$
	SELECT coalesce(nullif(current_setting('jetbox.test_line_window', true), '')::int, 100)
$$;

-- ranked_at returns the look_at of all ranked entries. It sorts after the refunds of rates.sql, and before all other entries.
CREATE OR REPLACE FUNCTION jetbox.ranked_at() RETURNS timestamptz LANGUAGE sql IMMUTABLE AS $$
	SELECT timestamptz '1970-01-01 00:00:00.000001+00'
$$;

-- rank_lines merges a rule's due entries into the ranked entries of their lines. It returns false if there were too many for one call.
-- The caller must then give no turns, because any of the remaining entries may belong to the most urgent line.
--
-- A line is as urgent as its most urgent due message, so on an ordered key, that message also speeds up its predecessors. A line
-- without a due message comes first, because visiting it uses no turn.
CREATE OR REPLACE FUNCTION jetbox.rank_lines(wanted text) RETURNS boolean LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan AS $$
DECLARE
	most CONSTANT int := jetbox.line_window() * jetbox.line_window();
	entries CONSTANT tid[] := ARRAY (SELECT l.ctid FROM jetbox.live_waiting_line l
		WHERE l.pattern = wanted AND l.look_at > jetbox.ranked_at() AND l.look_at <= now() ORDER BY l.look_at LIMIT most);
BEGIN
	IF entries <> '{}' THEN
		WITH changed AS (DELETE FROM jetbox.waiting_line WHERE ctid = ANY (entries) RETURNING era, line, look_at)
		INSERT INTO jetbox.waiting_line AS old (era, pattern, line, look_at, since, priority)
		SELECT c.era, wanted, c.line, jetbox.ranked_at(), c.since,
			CASE WHEN (SELECT jetbox.has_priorities(wanted)) THEN coalesce(jetbox.top_priority(wanted, c.line), 100) ELSE 0 END
		FROM (SELECT c.era, c.line, min(c.look_at) AS since FROM changed c GROUP BY c.era, c.line ORDER BY since) c -- the sort completes the DELETE first
		ON CONFLICT (era, pattern, line) WHERE priority IS NOT NULL
		DO UPDATE SET look_at = excluded.look_at, priority = excluded.priority, since = least(old.since, excluded.since)
		WHERE old.priority <> excluded.priority OR old.since > excluded.since;
	END IF;
	RETURN cardinality(entries) < most;
END $$;

-- next_lines returns the entries of up to most lines that are next under a rule, and whether the rule's messages have priorities.
-- entries is NULL if no line is due, and empty if rank_lines has to catch up first. If is_partial is true, more lines may be due.
--
-- Each check for priorities comes after the entries have been read, or in the same statement, so it sees all messages that they refer to.
CREATE OR REPLACE FUNCTION jetbox.next_lines(wanted text, most int, has_refunds boolean, OUT entries tid[], OUT prioritized boolean, OUT is_partial boolean)
LANGUAGE plpgsql AS $$
DECLARE
	must_rank boolean;
BEGIN
	SELECT array_agg(l.ctid), count(*) = most OR bool_or(l.look_at = jetbox.ranked_at()),
		CASE WHEN (TABLE jetbox.priorities) THEN jetbox.has_priorities(wanted) ELSE false END
	INTO entries, must_rank, prioritized FROM (
		SELECT l.ctid, l.look_at FROM jetbox.live_waiting_line l WHERE l.pattern = wanted AND l.look_at <= now()
			AND (l.look_at > 'epoch' OR NOT has_refunds) ORDER BY l.look_at LIMIT most) l; -- refunds are left to note_starts
	IF entries IS NOT NULL AND (must_rank OR prioritized) THEN
		DELETE FROM jetbox.waiting_line l WHERE l.ctid = ANY (entries) AND (l.look_at = 'epoch') IS TRUE; -- the refunds of a former rate limit
		IF jetbox.rank_lines(wanted) THEN
			SELECT ARRAY (SELECT l.ctid FROM jetbox.live_waiting_line l WHERE l.pattern = wanted AND l.priority >= -100 ORDER BY l.priority DESC, l.since LIMIT most),
				jetbox.has_priorities(wanted)
			INTO entries, prioritized;
		ELSE
			entries := '{}';
		END IF;
	END IF;
	is_partial := cardinality(entries) = most;
END $$;

-- keyless_line returns the line of a job without a key, under a rule that applies to each key. A subject's jobs share a line, whose
-- name starts with a space because no key does. id is the job's id in the outbox.
--
-- The result is '', where order and the limits per key do not apply, for a job that predates the rule's keyless_after.
CREATE OR REPLACE FUNCTION jetbox.keyless_line(pattern text, id bigint, subject text) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
	RETURN CASE WHEN EXISTS (SELECT FROM jetbox.subject s WHERE s.pattern = $1 COLLATE "default" AND s.keyless_after >= $2) THEN '' ELSE ' ' || subject END;
END $$;

-- is_keyless_run reports whether a job is a run of a schedule without a key. Only runs have a header Scheduled-At in whole seconds. Such a run
-- waits in its subject's line. To keep the schedule running, it skips any dead letter ahead of it, and does not block the line if it becomes one itself.
CREATE OR REPLACE FUNCTION jetbox.is_keyless_run(subject text, key text, headers json) RETURNS boolean LANGUAGE sql STABLE AS $$
	SELECT CASE WHEN key IS NULL AND headers::text ~ '"Scheduled-At": ?"[0-9T:-]+Z"'
		THEN EXISTS (SELECT FROM jetbox.repeat r WHERE r.subject = $1 AND r.key IS NULL) ELSE false END
$$;

-- pass_keyless_letters finds the lines among "entries" that a dead letter without a key is blocking, and puts the first run in each of them
-- just ahead of that letter.
CREATE OR REPLACE FUNCTION jetbox.pass_keyless_letters(wanted text, entries tid[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
	keyless text COLLATE "C";
	first record;
BEGIN
	FOR keyless IN SELECT DISTINCT l.line FROM jetbox.waiting_line l WHERE l.ctid = ANY (entries) AND starts_with(l.line, ' ') LOOP
		CONTINUE WHEN NOT EXISTS (SELECT FROM jetbox.repeat r WHERE r.subject = substr(keyless, 2) COLLATE "default" AND r.key IS NULL);
		SELECT w.id, w.due_at INTO first FROM jetbox.live_waiting w WHERE w.pattern = wanted AND w.line = keyless ORDER BY w.id LIMIT 1;
		CONTINUE WHEN first.due_at IS DISTINCT FROM 'infinity';
		UPDATE jetbox.waiting run SET id = first.id - 1 WHERE run.message_id = (SELECT w.message_id FROM jetbox.live_waiting w
			WHERE w.pattern = wanted AND w.line = keyless AND jetbox.is_keyless_run(w.subject, w.key, w.headers) ORDER BY w.id LIMIT 1);
	END LOOP;
END $$;

-- next_look returns when give_turns should run next, or NULL if no message is waiting for a due time. There are few
-- patterns and many lines, so it skips through the index from pattern to pattern. Under a rate limit, nothing can happen before
-- subject_budget has enough tokens again, except for a refund.
CREATE OR REPLACE FUNCTION jetbox.next_look() RETURNS timestamptz
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
	WITH RECURSIVE p (pattern) AS (
		SELECT min(l.pattern) FROM jetbox.live_waiting_line l
		UNION ALL
		SELECT (SELECT min(l.pattern) FROM jetbox.live_waiting_line l WHERE l.pattern > p.pattern) FROM p WHERE p.pattern IS NOT NULL)
	SELECT min(greatest(f.look_at, (
		SELECT greatest(jetbox.bucket_consume(s.per_second, r.empty_at, ceil(s.per_second / 20)::int), CASE WHEN r.room = 0 THEN r.opens_at END)
		FROM jetbox.subject s, jetbox.rate_state(s.per_second, s.burst, s.paid_until, s.unstarted, s.starts) r
		WHERE s.pattern = p.pattern COLLATE "default" AND s.unstarted <= s.per_second / 25 AND f.look_at > 'epoch' -- otherwise note_starts has work to do
			AND NOT EXISTS (SELECT FROM jetbox.rule_change))))
	FROM p CROSS JOIN LATERAL (
		SELECT l.look_at FROM jetbox.live_waiting_line l WHERE l.pattern = p.pattern ORDER BY l.look_at LIMIT 1) f
$$;
