-- What has become of a message.

-- message_status says what has become of one message: queued, scheduled, sent,
-- done, dead, cancelled, merged, expired or unknown. A message that waits for its turn is queued,
-- and waits_for says what for. One that is merged names the other in its result, as
-- merged_into. A message whose handler has ended and that waits for its answer is sent: changed_at says since when, and run_at
-- until when. Each step asks one index, the outbox last:
-- its BRIN narrows a UUIDv7 to a few pages among any number of rows, but the
-- planner, which has no statistics of the ring, would rather read them all.
-- A message of several consumers is dead as soon as one gave up, and otherwise
-- done as soon as one has processed it. A message that somebody ran long before its
-- time has got another ID: the first one leads to it.
CREATE OR REPLACE FUNCTION jetbox.message_status(wanted uuid)
RETURNS TABLE (id uuid, status text, subject text, consumer text, result json, reason text, errors jsonb,
	attempts int, run_at timestamptz, changed_at timestamptz, waits_for text)
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET jit = off AS $$
DECLARE
	how record;
BEGIN
	id := wanted;
	SELECT e.* INTO how FROM jetbox.ends(ARRAY[wanted]) e;
	IF how.ended_as = 'dead' THEN
		SELECT 'dead', d.subject, d.consumer, d.reason, d.errors, d.attempts, d.died_at
		INTO status, subject, consumer, reason, errors, attempts, changed_at
		FROM jetbox.dead_letter d WHERE d.message_id = wanted AND d.consumer = how.consumer;
		RETURN NEXT;
		RETURN;
	ELSIF how.consumer IS NOT NULL THEN
		SELECT how.ended_as, i.subject, i.consumer, i.result, i.processed_at INTO status, subject, consumer, result, changed_at
		FROM jetbox.inbox i WHERE i.message_id = wanted AND i.consumer = how.consumer; -- with the day, Postgres would plan this at each call
		RETURN NEXT;
		RETURN;
	END IF;

	SELECT 'scheduled', s.subject, s.run_at, s.created_at
	INTO status, subject, run_at, changed_at
	FROM jetbox.scheduled s WHERE s.message_id = wanted LIMIT 1;
	IF FOUND THEN
		RETURN NEXT;
		RETURN;
	END IF;

	SELECT 'queued', b.subject, b.created_at, format('%s of the %s messages of its batch', b.total - b.done - b.dead - b.cancelled - b.expired, b.total)
	INTO status, subject, changed_at, waits_for
	FROM jetbox.batch b WHERE b.message_id = wanted AND b.ended_at IS NULL;
	IF FOUND THEN
		RETURN NEXT;
		RETURN;
	END IF;

	SELECT 'sent', a.subject, a.since, 'its answer', a.until
	INTO status, subject, changed_at, waits_for, run_at
	FROM jetbox.awaited a WHERE a.message_id = wanted AND NOT a.early ORDER BY a.since LIMIT 1;
	IF NOT FOUND THEN
		SELECT 'queued', w.subject, w.arrived_at, f.what, f.until
		INTO status, subject, changed_at, waits_for, run_at
		FROM jetbox.waiting w CROSS JOIN LATERAL jetbox.waits_for(w.message_id) f
		WHERE w.message_id = wanted AND w.turn_at IS NULL;
	END IF;
	IF NOT FOUND THEN
		SELECT CASE WHEN jetbox.covers(p.snap, p.prev_snap, p.pos_id, o.id, o.xid) THEN 'sent' ELSE 'queued' END,
			o.subject, o.created_at
		INTO status, subject, changed_at
		FROM jetbox.outbox o
		LEFT JOIN jetbox.relay_position p ON o.subject ~ p.takes
		WHERE o.message_id = wanted ORDER BY o.id DESC LIMIT 1;
	END IF;
	IF status IS NULL THEN
		SELECT r.runs_as INTO id FROM (
			SELECT (a.details ->> 'runs_as')::uuid AS runs_as FROM jetbox.operator_action a WHERE a.message_id = wanted AND a.details ? 'runs_as'
			UNION ALL SELECT b.sent_as FROM jetbox.batch b WHERE b.message_id = wanted AND b.sent_as <> wanted) r LIMIT 1;
		IF FOUND THEN
			RETURN QUERY SELECT * FROM jetbox.message_status(id);
			RETURN;
		END IF;
		id := wanted;
		status := CASE how.ended_as WHEN 'cancelled' THEN 'cancelled' ELSE 'unknown' END;
		changed_at := how.ended_at;
		RETURN NEXT;
		RETURN;
	END IF;

	SELECT count(*), jsonb_agg(jsonb_build_object('attempt', f.attempt, 'at', f.failed_at, 'error', f.error) ORDER BY f.attempt),
		max(f.consumer), greatest(changed_at, max(f.failed_at)),
		CASE WHEN waits_for IS NULL THEN max(f.retry_at) ELSE run_at END
	INTO attempts, errors, consumer, changed_at, run_at
	FROM jetbox.failed_attempt f WHERE f.message_id = wanted;
	RETURN NEXT;
END $$;

-- mark_cancelled says in the inbox what a line of the audit does: its transaction has written the message's rows there.
CREATE OR REPLACE FUNCTION jetbox.mark_cancelled() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off AS $$
BEGIN
	UPDATE jetbox.inbox i SET ended_as = 'cancelled', cancelled = true -- the last version reads cancelled
	WHERE i.message_id = NEW.message_id AND i.consumer = coalesce(NEW.consumer, i.consumer) AND i.processed_at >= NEW.at;
	DELETE FROM jetbox.awaited a WHERE a.message_id = NEW.message_id AND a.consumer = coalesce(NEW.consumer, a.consumer);
	IF FOUND THEN
		PERFORM jetbox.end_turns(ARRAY[NEW.message_id]);
	END IF;
	RETURN NULL;
END $$;

-- What became of each message that the outbox still holds: pending, sent, merged into
-- another one with its unique_key, or dead, and when, after a replay once or again. A
-- message that waits for its turn is pending. sent_at looks through the ledger: ask for
-- a few messages, not for all.
CREATE OR REPLACE VIEW jetbox.outbox_status AS
SELECT o.id, o.message_id, o.subject, o.key, o.created_at,
	CASE
		WHEN d.message_id IS NOT NULL THEN 'dead'
		WHEN jetbox.covers(p.snap, p.prev_snap, p.pos_id, o.id, o.xid) THEN coalesce(w.state, 'sent')
		ELSE 'pending'
	END AS state,
	CASE WHEN w.state IS NULL THEN (
		SELECT greatest(o.created_at, b.published_at) FROM jetbox.relay_batch b
		LEFT JOIN jetbox.relay_batch before ON before.stream = b.stream AND before.seq = b.seq - 1
		WHERE b.stream = p.stream AND b.last_id >= o.id
			AND jetbox.covers(b.snap, b.prev_snap, b.pos_id, o.id, o.xid)
			AND jetbox.covers(before.snap, before.prev_snap, before.pos_id, o.id, o.xid) IS NOT TRUE
		ORDER BY b.last_id LIMIT 1) END AS sent_at,
	d.reason
FROM jetbox.outbox o
LEFT JOIN jetbox.relay_position p ON o.subject ~ p.takes
LEFT JOIN jetbox.dead_letter d ON d.outbox_id = o.id AND d.consumer = '$relay'
CROSS JOIN LATERAL (SELECT CASE
	WHEN EXISTS (SELECT FROM jetbox.scheduled) -- asked once, not for each row
		AND EXISTS (SELECT FROM jetbox.scheduled s WHERE s.message_id = o.message_id) THEN 'pending'
	WHEN EXISTS (SELECT FROM jetbox.waiting)
		AND EXISTS (SELECT FROM jetbox.waiting w WHERE w.message_id = o.message_id AND w.turn_at IS NULL) THEN 'pending'
	WHEN o.unique_key IS NOT NULL AND EXISTS (SELECT FROM jetbox.ends(ARRAY[o.message_id]) e WHERE e.ended_as = 'merged') THEN 'merged'
	END AS state) w;

REVOKE EXECUTE ON FUNCTION jetbox.mark_cancelled() FROM PUBLIC;
GRANT EXECUTE ON FUNCTION jetbox.message_status(uuid) TO jetbox_api, jetbox_operator;
GRANT SELECT ON jetbox.outbox_status TO jetbox_api, jetbox_operator;

-- left_to_do counts what waits in Postgres, up to 100,000 messages each: in the outbox, for the relay, and for its turn. If two
-- answers have the same mark, nothing was enqueued and nothing published in between. subjects is a regular expression with what the caller
-- processes: others wait for their own worker. A message that has its turn is in the stream, where NATS counts it.
--
-- Some messages do not go on by themselves, and are not in for_turn: those behind a dead letter of their key, and those that wait for an answer.
-- Nor are those whose next attempt is more than five minutes away, and the ones behind them in an ordered key. While the relay is paused until
-- somebody resumes it, which is for years, all others are paused.
DROP FUNCTION IF EXISTS jetbox.left_to_do(), jetbox.left_to_do(text);
CREATE FUNCTION jetbox.left_to_do(subjects text DEFAULT '', OUT in_outbox bigint, OUT for_turn bigint, OUT mark text,
	OUT behind_dead_letters bigint, OUT for_answer bigint, OUT for_attempt bigint, OUT paused bigint)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
	WITH position AS (
		SELECT p.takes, coalesce(p.prev_snap, p.snap, '1:1:') AS since, p.snap, p.prev_snap, p.pos_id FROM jetbox.relay_position p
		UNION ALL
		SELECT '', '1:1:', NULL, NULL, NULL WHERE NOT EXISTS (SELECT FROM jetbox.relay_stream)
	)
	SELECT count(*) INTO in_outbox FROM (SELECT FROM position p CROSS JOIN LATERAL (
		SELECT o.id, o.xid, o.subject FROM jetbox.outbox o WHERE o.xid >= pg_snapshot_xmax(p.since)
		UNION ALL
		SELECT o.id, o.xid, o.subject FROM jetbox.outbox o WHERE o.xid = ANY (ARRAY (SELECT pg_snapshot_xip(p.since)))) o
		WHERE o.subject ~ p.takes AND jetbox.covers(p.snap, p.prev_snap, p.pos_id, o.id, o.xid) IS NOT TRUE LIMIT 100000) o;
	WITH dead AS MATERIALIZED (
		SELECT w.pattern, w.line, min(w.id) AS id FROM jetbox.waiting w WHERE w.due_at = 'infinity' GROUP BY w.pattern, w.line
	), waits AS MATERIALIZED (
		SELECT w.id, w.pattern, w.line, p.parked, coalesce(w.due_at > now() + interval '5 minutes', false)
			AND (p.parked OR EXISTS (SELECT FROM jetbox.failed_attempt f WHERE f.message_id = w.message_id OFFSET 0)) AS long
		FROM jetbox.waiting w CROSS JOIN LATERAL (SELECT (w.due_at IN (SELECT s.until FROM jetbox.subject_pause s)) IS TRUE AS parked) p
		WHERE w.turn_at IS NULL AND w.due_at IS DISTINCT FROM 'infinity' AND w.subject ~ subjects LIMIT 100000
	), failed AS MATERIALIZED (
		SELECT w.pattern, w.line, min(w.id) AS id, bool_or(w.parked) AS parked FROM waits w JOIN jetbox.subject s ON s.pattern = w.pattern AND s.ordered
		WHERE w.long AND w.line <> '' GROUP BY w.pattern, w.line
	)
	SELECT count(*) FILTER (WHERE d.id IS NULL AND f.id IS NULL AND NOT w.long), count(d.id),
		count(*) FILTER (WHERE d.id IS NULL AND (f.id IS NOT NULL OR w.long) AND NOT coalesce(f.parked, w.parked)),
		count(*) FILTER (WHERE d.id IS NULL AND (f.id IS NOT NULL OR w.long) AND coalesce(f.parked, w.parked))
	INTO for_turn, behind_dead_letters, for_attempt, paused
	FROM waits w LEFT JOIN dead d ON d.pattern = w.pattern AND d.line = w.line AND d.id < w.id
	LEFT JOIN failed f ON f.pattern = w.pattern AND f.line = w.line AND f.id < w.id;
	SELECT for_turn + count(*) FILTER (WHERE a.until <= now()), count(*) FILTER (WHERE a.until > now()) INTO for_turn, for_answer
	FROM (SELECT a.until FROM jetbox.awaited a WHERE NOT a.early AND a.subject ~ subjects LIMIT 100000) a;
	for_attempt := for_attempt + (SELECT count(*) FROM (SELECT FROM jetbox.postponed p WHERE p.subject ~ subjects LIMIT 100000) p);
	IF in_outbox + for_turn = 0 THEN -- the last message of a batch follows soon once all others have ended
		for_turn := (SELECT count(*) FROM jetbox.batch b WHERE b.ended_at IS NULL AND b.subject ~ subjects AND NOT EXISTS (
			SELECT FROM (SELECT array_agg(m.runs_as) AS ids FROM (
				SELECT m.runs_as FROM jetbox.batch_member m WHERE m.batch = b.message_id AND m.state IS NULL ORDER BY m.message_id LIMIT 1000) m) m
			WHERE cardinality(m.ids) > (SELECT count(*) FROM jetbox.ends(m.ids))));
	END IF;
	IF EXISTS (SELECT FROM jetbox.relay_lease l WHERE l.paused_until > now() + interval '1 year') THEN
		paused := paused + in_outbox + for_turn;
		in_outbox := 0;
		for_turn := 0;
	END IF;
	SELECT concat_ws(' ', s.last_value, s.is_called, (SELECT sum(p.seq) FROM jetbox.relay_position p)) INTO mark FROM jetbox.outbox_id_seq s;
END $$;

REVOKE EXECUTE ON FUNCTION jetbox.left_to_do(text) FROM PUBLIC;
GRANT EXECUTE ON FUNCTION jetbox.left_to_do(text) TO jetbox_worker, jetbox_api, jetbox_operator;

-- waits_for says what a message in jetbox.waiting or jetbox.awaited waits for, and until when where that is known.
-- NULL: the message has its turn, is a dead letter, or does not wait there.
CREATE OR REPLACE FUNCTION jetbox.waits_for(wanted uuid, OUT what text, OUT until timestamptz)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
	mine record;
	rule record;
	first record;
	before int;
BEGIN
	SELECT 'its answer', a.until INTO what, until FROM jetbox.awaited a WHERE a.message_id = wanted AND NOT a.early ORDER BY a.since LIMIT 1;
	IF FOUND THEN
		RETURN;
	END IF;
	SELECT w.id, w.pattern, w.line, w.due_at INTO mine FROM jetbox.waiting w
	WHERE w.message_id = wanted AND w.turn_at IS NULL AND w.due_at IS DISTINCT FROM 'infinity';
	IF NOT FOUND THEN
		RETURN;
	END IF;
	SELECT 'subject ' || p.pattern || ' to be resumed', CASE WHEN p.until < now() + interval '1 year' THEN p.until END INTO what, until
	FROM jetbox.subject_pause p WHERE p.until = mine.due_at AND p.until > now();
	IF FOUND THEN
		RETURN;
	END IF;
	IF mine.due_at > now() THEN
		what := 'its time';
		until := mine.due_at;
		RETURN;
	END IF;

	SELECT * INTO rule FROM jetbox.subject s WHERE s.pattern = mine.pattern;
	IF rule.ordered AND mine.line <> '' THEN
		SELECT w.id, w.message_id, w.due_at = 'infinity' AS dead INTO first FROM jetbox.waiting w
		WHERE w.pattern = mine.pattern AND w.line = mine.line ORDER BY w.id LIMIT 1;
		SELECT count(*) INTO before FROM (
			SELECT FROM jetbox.waiting w WHERE w.pattern = mine.pattern AND w.line = mine.line AND w.id < mine.id LIMIT 1001) b;
		what := CASE
			WHEN before > 0 AND first.dead THEN 'a dead letter with the same key: redrive or discard ' || first.message_id
			WHEN before = 1 THEN 'an earlier message with the same key'
			WHEN before > 1000 THEN 'more than 1000 earlier messages with the same key'
			WHEN before > 0 THEN format('%s earlier messages with the same key', before)
		END;
	END IF;
	what := coalesce(what, CASE
		WHEN rule.at_once <= (SELECT count(*) FROM jetbox.waiting w WHERE w.pattern = mine.pattern AND w.turn_at IS NOT NULL)
			THEN format('the concurrency limit of %s on %s', rule.at_once, rule.pattern)
		WHEN rule.fair AND rule.at_once_per_key IS NULL THEN 'its key''s next turn'
		WHEN mine.line <> '' AND rule.at_once_per_key <= (
			SELECT count(*) FROM jetbox.waiting w WHERE w.pattern = mine.pattern AND w.line = mine.line AND w.turn_at IS NOT NULL)
			THEN format('the per-key concurrency limit of %s on %s', rule.at_once_per_key, rule.pattern)
		WHEN EXISTS (SELECT FROM jetbox.waiting_pace p WHERE p.pattern = mine.pattern AND p.line = mine.line
			AND p.paid_until > now() - interval '1 second' / rule.per_second_per_key)
			THEN format('the per-key rate limit of %s per second on %s', rule.per_second_per_key, rule.pattern)
		WHEN rule.per_second IS NOT NULL THEN format('the rate limit of %s per second on %s', rule.per_second, rule.pattern)
		ELSE 'its turn'
	END);
END $$;

REVOKE EXECUTE ON FUNCTION jetbox.waits_for(uuid) FROM PUBLIC;
GRANT EXECUTE ON FUNCTION jetbox.waits_for(uuid) TO jetbox_api, jetbox_operator;
