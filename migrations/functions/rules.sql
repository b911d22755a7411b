-- Which rule applies to a message, and what happens when the rules change. turns.sql enforces the rules.
--
-- A rule applies to every message that has not started, wherever that message is:
--
--   - The relay checks the rules when it reads a message from the outbox, and again when it adds the message to jetbox.waiting.
--   - refile_changed moves the messages in jetbox.waiting to the lines of their new rules.
--   - A worker checks the rules just before it starts a message. If the message needs a turn and has none, or got its turn under
--     another version of the rule, the worker parks it in jetbox.waiting, from where it gets a new turn.

-- rule lists the rules. If several rules match a subject, the rule with the lowest precedence applies. per_key means that each key has
-- a line of its own.
CREATE OR REPLACE VIEW jetbox.rule AS
SELECT s.pattern, s.version, row_number() OVER (ORDER BY length(s.pattern) DESC, length(translate(s.pattern, '*>', '')) DESC, s.pattern) AS precedence,
	s.ordered OR s.fair OR num_nonnulls(s.at_once_per_key, s.per_second_per_key) > 0 AS per_key, s.ordered AND NOT s.skip_dead AS blocks_on_dead,
	s.ordered
FROM jetbox.subject s;

-- start_check lists what a worker has to check before it starts a message: the paused subjects, and the rules in the order of their
-- precedence. work_queues are the streams on which a message without a turn can be given one, by publishing it again. A row of kind
-- 'cancellation' is a subject that is paused while a bulk cancellation is running. If only_for is set, the row applies only to that consumer.
CREATE OR REPLACE VIEW jetbox.start_check AS
SELECT CASE WHEN p.holder = '' OR p.consumer IS NOT NULL THEN 'pause' ELSE 'cancellation' END AS kind, unnest(coalesce(p.subjects, ARRAY[p.pattern])) AS pattern, p.key,
	0::bigint AS version, 0::bigint AS precedence, NULL::text[] AS work_queues, CASE p.holder WHEN 'consumer' THEN p.consumer END AS only_for
FROM jetbox.subject_pause p WHERE p.until > clock_timestamp()
UNION ALL
SELECT 'rule', r.pattern, '', r.version, r.precedence, ARRAY (SELECT s.name FROM jetbox.relay_stream s WHERE s.queue), NULL FROM jetbox.rule r;

-- is_for_all_jobs reports whether a pattern is jobs.>, or covers every subject that the work queues declare. The limits of such a rule
-- are a fallback, which stands for the capacity of the workers. Package outbox makes the same decision for a configuration.
CREATE OR REPLACE FUNCTION jetbox.is_for_all_jobs(pattern text) RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = on SET jit = off AS $$
BEGIN
	IF pattern = 'jobs.>' OR pattern NOT LIKE '%>' THEN
		RETURN pattern = 'jobs.>';
	END IF;
	RETURN (SELECT bool_and(jetbox.matches(replace(a, '>', '>.>'), ARRAY[pattern])) IS TRUE FROM jetbox.relay_stream s, unnest(s.accepts) AS a
		WHERE s.queue AND a NOT LIKE 'jetbox.imported.%');
END $$;

-- refile moves the messages in ids to the lines of the rules that apply to them now. A dead letter is removed only because of skip_dead.
-- Otherwise it stays, so that it blocks its key again if an ordered rule is restored. Locked rows are skipped, because their messages are
-- either running or will be checked by a worker before they start. in_order is false if a skipped message has no turn and belongs in an
-- ordered line, where it could be overtaken.
--
-- A message that is waiting for its answer leaves a limit for all jobs, so that counted_turns does not have to skip it each time.
DROP FUNCTION IF EXISTS jetbox.refile(uuid[]);
CREATE OR REPLACE FUNCTION jetbox.refile(ids uuid[], OUT in_order boolean) LANGUAGE plpgsql AS $$
BEGIN
	WITH message AS MATERIALIZED (
		SELECT w.* FROM unnest(ids) AS k (id) CROSS JOIN LATERAL (
			SELECT w.id, w.message_id, w.subject, w.key, w.pattern, w.line, w.turn_at
			FROM jetbox.waiting w WHERE w.message_id = k.id OFFSET 0) w
	), applies AS MATERIALIZED (
		SELECT s.subject, coalesce(r.pattern, '') AS pattern, r.per_key, r.ordered AND NOT r.may_block AS skips_dead,
			NOT r.per_key AND jetbox.is_for_all_jobs(r.pattern) AS releases_awaited
		FROM (SELECT DISTINCT m.subject FROM message m) s LEFT JOIN LATERAL (
			SELECT r.*, bool_or(r.blocks_on_dead) OVER () AS may_block FROM jetbox.rule r
			WHERE jetbox.matches(s.subject, ARRAY[r.pattern]) ORDER BY r.precedence LIMIT 1) r ON true
	), misfiled AS MATERIALIZED (
		SELECT m.message_id, m.pattern AS old_pattern, m.line AS old_line, m.turn_at, l.pattern, l.line, w.id IS NULL AS skipped,
			a.skips_dead AND w.due_at = 'infinity' AS obsolete
		FROM message m JOIN applies a USING (subject) CROSS JOIN LATERAL (
			SELECT l.* FROM (SELECT CASE WHEN a.per_key THEN coalesce(m.key, jetbox.keyless_line(a.pattern, m.id, m.subject)) ELSE '' END AS line,
				CASE WHEN a.releases_awaited AND EXISTS (SELECT FROM jetbox.awaited v WHERE v.message_id = m.message_id AND NOT v.early OFFSET 0)
					THEN '' ELSE a.pattern END AS pattern OFFSET 0) l
			WHERE (m.pattern, m.line) <> (l.pattern COLLATE "C", l.line COLLATE "C") OFFSET 0) l
		LEFT JOIN LATERAL (SELECT w.id, w.due_at FROM jetbox.waiting w WHERE w.message_id = m.message_id AND l.line IS NOT NULL FOR UPDATE SKIP LOCKED) w ON true
	), removed AS (
		DELETE FROM jetbox.waiting w USING misfiled m WHERE w.message_id = m.message_id AND m.obsolete
	), moved AS (
		UPDATE jetbox.waiting w SET pattern = m.pattern, line = m.line FROM misfiled m
		WHERE w.message_id = m.message_id AND NOT m.skipped AND m.obsolete IS NOT TRUE RETURNING w.pattern, w.line
	), changed AS (
		INSERT INTO jetbox.waiting_line SELECT pattern, line, now() FROM moved UNION SELECT old_pattern, old_line, now() FROM misfiled WHERE NOT skipped
	)
	SELECT count(*) = 0 INTO in_order FROM misfiled m JOIN jetbox.subject s USING (pattern) WHERE m.skipped AND m.turn_at IS NULL AND s.ordered AND m.line <> '';
END $$;

-- rules_for_new_rows is like subject_rules, for a transaction that is about to add rows to jetbox.waiting. If a rule changes afterwards,
-- refile_changed waits for that transaction, so that it does not miss those rows. The lock is on a dummy view, as in lock_turns.
CREATE OR REPLACE VIEW jetbox.refile_lock AS SELECT 1 AS one;
CREATE OR REPLACE FUNCTION jetbox.rules_for_new_rows() RETURNS text[]
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET jit = off AS $$
BEGIN
	LOCK TABLE jetbox.refile_lock IN ROW SHARE MODE;
	RETURN jetbox.subject_rules();
END $$;

-- refile_changed applies the changes in jetbox.rule_change to the next rows of jetbox.waiting, and returns whether there are more.
-- give_turns calls it, so that changing a rule is fast however many messages are waiting.
CREATE OR REPLACE FUNCTION jetbox.refile_changed() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
	most CONSTANT int := 2000;
	at record;
	ids uuid[];
	last record;
BEGIN
	SELECT c.at_pattern, c.at_line, c.at_id, array_agg(c.id) OVER () AS changes INTO at FROM jetbox.rule_change c ORDER BY 1, 2, 3 LIMIT 1;
	IF NOT FOUND THEN
		RETURN false;
	END IF;
	LOCK TABLE jetbox.refile_lock IN EXCLUSIVE MODE;
	ids := ARRAY (SELECT w.message_id FROM jetbox.live_waiting w WHERE (w.pattern, w.line, w.id) > (at.at_pattern, at.at_line, at.at_id)
		ORDER BY w.pattern, w.line, w.id LIMIT most);
	SELECT w.pattern, w.line, w.id INTO last FROM jetbox.waiting w WHERE w.message_id = ids[most];
	IF NOT jetbox.refile(ids) THEN -- try these rows again soon
		INSERT INTO jetbox.waiting_line SELECT '', '', now() + interval '100 milliseconds'
		WHERE NOT EXISTS (SELECT FROM jetbox.live_waiting_line l WHERE l.pattern = '' AND l.look_at > now() AND l.look_at <= now() + interval '100 milliseconds');
		RETURN false;
	ELSIF cardinality(ids) < most THEN
		DELETE FROM jetbox.rule_change c WHERE c.id = ANY (at.changes);
	ELSE
		UPDATE jetbox.rule_change c SET at_pattern = last.pattern, at_line = last.line, at_id = last.id WHERE c.id = ANY (at.changes) AND last.id IS NOT NULL;
	END IF;
	RETURN cardinality(ids) = most;
END $$;

-- exempt_paused takes the messages of paused queues out of the rules that they share with other queues. These messages would
-- otherwise use up the limit while they wait in the stream. After the pause, a worker finds that they have no turn under their
-- rule, and parks them, so the limit still holds. filters lists the subjects of the paused queues, and expression is the
-- equivalent regular expression.
--
-- The first message of an ordered key has to stay in its line, so it is delayed until after the next run of this function. If
-- it already has a turn, that turn gets the rule version -2. Such a turn neither counts toward the limit nor lets the message
-- start.
--
-- The function skips messages that may have started. A handler call is listed in jetbox.running only after a second, so the
-- queues must have been paused for longer than that. The rest of its batch is not listed at all.
CREATE OR REPLACE FUNCTION jetbox.exempt_paused(filters text[], expression text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET lock_timeout = '1s' AS $$
DECLARE
	s jetbox.subject;
	later CONSTANT timestamptz := now() + interval '7 seconds';
	last_start timestamptz;
BEGIN
	FOR s IN SELECT * FROM jetbox.subject r WHERE r.pattern ~ '[*>]' AND NOT jetbox.matches(replace(r.pattern, '>', '>.>'), filters)
		AND (NOT r.ordered OR num_nonnulls(r.at_once, r.per_second) > 0)
	LOOP
		CONTINUE WHEN NOT EXISTS (SELECT FROM jetbox.live_waiting w WHERE w.pattern = s.pattern AND w.turn_at IS NULL AND w.due_at <= now() AND w.subject !~ expression);
		PERFORM jetbox.current_era();
		SELECT coalesce(max(r.started_at), '-infinity') INTO last_start FROM jetbox.at_work r WHERE r.subject ~ expression AND jetbox.matches(r.subject, ARRAY[s.pattern]);
		WITH chosen AS MATERIALIZED (
			SELECT w.message_id, w.line, s.ordered AND w.line <> '' AS ordered FROM jetbox.live_waiting w
			WHERE w.pattern = s.pattern AND w.subject ~ expression
				AND CASE WHEN w.turn_at IS NOT NULL THEN w.turn_at > last_start AND NOT w.exempt
					WHEN s.ordered AND w.line <> '' THEN w.due_at < later AND NOT EXISTS (
						SELECT FROM jetbox.live_waiting e WHERE e.pattern = s.pattern AND e.line = w.line AND e.id < w.id OFFSET 0)
					ELSE w.due_at <= now() END
				AND NOT EXISTS (SELECT FROM jetbox.awaited a WHERE a.message_id = w.message_id OFFSET 0)
			LIMIT 50000 FOR UPDATE SKIP LOCKED
		), moved AS (
			UPDATE jetbox.waiting w SET pattern = '', line = '', rule_version = 0 FROM chosen c WHERE w.message_id = c.message_id AND NOT c.ordered
		), delayed AS (
			UPDATE jetbox.waiting w SET rule_version = -2, unstarted = false, due_at = CASE WHEN w.turn_at IS NULL THEN later ELSE w.due_at END
			FROM chosen c WHERE w.message_id = c.message_id AND c.ordered
		)
		INSERT INTO jetbox.waiting_line SELECT s.pattern, c.line, now() FROM chosen c UNION SELECT '', '', now() FROM chosen;
	END LOOP;
END $$;

-- yield_turns gives the turns of messages that a worker cannot start yet the rule version -2, which exempt_paused explains.
CREATE OR REPLACE FUNCTION jetbox.yield_turns(ids uuid[]) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
	WITH yielded AS (
		UPDATE jetbox.waiting w SET rule_version = -2, unstarted = false WHERE w.message_id = ANY (ARRAY (
			SELECT o.message_id FROM jetbox.waiting o WHERE o.message_id = ANY (ids) AND coalesce(o.turn_at IS NOT NULL AND o.rule_version <> -2, false) FOR UPDATE SKIP LOCKED))
		RETURNING w.pattern, w.line)
	INSERT INTO jetbox.waiting_line SELECT DISTINCT pattern, line, now() FROM yielded
$$;

-- follow_rule records that a rule has been added, changed or removed, and makes give_turns check its lines again. If the rule now has
-- skip_dead, its dead letters are removed from their lines.
CREATE OR REPLACE FUNCTION jetbox.follow_rule() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
	PERFORM jetbox.stop_checks_ahead();
	UPDATE jetbox.subject s SET version = pg_current_xact_id()::text::bigint WHERE s.pattern = NEW.pattern;
	IF OLD.from_file AND current_setting('application_name') NOT LIKE 'jetbox relay%' THEN
		RAISE WARNING 'the rule for % comes from the configuration, so this change will be undone by the next deployment or orderly restart', OLD.pattern
			USING HINT = 'To keep the change, make it in the configuration too.';
	END IF;
	INSERT INTO jetbox.rule_change (pattern) VALUES (coalesce(NEW.pattern, OLD.pattern)); -- messages may arrive before this transaction commits
	IF EXISTS (SELECT FROM jetbox.waiting) THEN
		INSERT INTO jetbox.waiting_line VALUES ('', '', now());
		PERFORM jetbox.announce();
	END IF;
	DELETE FROM jetbox.waiting w WHERE NEW.ordered AND w.pattern = NEW.pattern AND w.due_at = 'infinity'
		AND NOT EXISTS (SELECT FROM jetbox.rule r WHERE r.blocks_on_dead AND jetbox.matches(w.subject, ARRAY[r.pattern]));
	INSERT INTO jetbox.waiting_line SELECT DISTINCT w.pattern, w.line, now() FROM jetbox.live_waiting w WHERE w.pattern = OLD.pattern;
	RETURN NULL;
END $$;

-- subject_rules lists the patterns, and with "key" those that have a rule for each key. The
-- pattern that counts comes first. It returns NULL while someone locks the table: the caller
-- must renew the relay's lease.
CREATE OR REPLACE FUNCTION jetbox.subject_rules() RETURNS text[]
LANGUAGE plpgsql STABLE SET lock_timeout = '50ms' AS $$
BEGIN
	RETURN (SELECT coalesce(array_agg(pattern || CASE WHEN per_key THEN ' key' ELSE '' END ORDER BY precedence), '{}') FROM jetbox.rule);
EXCEPTION WHEN lock_not_available THEN
	RETURN NULL;
END $$;
