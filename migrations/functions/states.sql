-- Where a job is, and why. This file is the only definition of a job's state: the commands, the API, the dashboard and
-- jetboxtest all use it. ends.sql determines whether a job has finished, and status.sql presents the result.
--
-- A job can have several copies, such as its row in the outbox and a row in jetbox.waiting. The views held_job and
-- outbox_job list all copies, current_copy chooses the authoritative copy, and states derives the job's state from it.
-- To add a place in which jobs wait, add a branch to held_job. To add a reason for waiting, name it in that branch and
-- describe it in waits_for.
--
-- Both views have these columns:
--
--   place       scheduled, batch, outbox, stream, waiting, postponed, awaited or dead_letter
--   precedence  of several copies of a job, the one with the lowest precedence counts, and then the newest
--   waits_for   time      its scheduled time, or the end of its debounce
--               batch     the members of the batch whose final job it is
--               relay     the relay, which has yet to publish it
--               turn      ordering or a limit
--               pause     the end of its subject's pause
--               handler   a handler for its subject (unhandled.sql)
--               stream    a stream that accepts its subject
--               retry     the time of its next attempt
--               worker    a worker that receives it from the stream, or finishes it
--               answer    an answer from another system
--               operator  a redrive or a discard
--   since       when the copy was written
--   until       when the wait ends, if that is known
--   behind      the first job of its ordered key, if that is another job
--   event_id    the ID of the event that created the job, if any
--   event_subject  the subject of that event; ignore it if event_id is NULL
--
-- The columns with a job's headers and payload are NULL unless the caller may read the payloads in the outbox.

CREATE OR REPLACE FUNCTION jetbox.may_read_payloads() RETURNS boolean LANGUAGE sql STABLE PARALLEL SAFE AS $$
	SELECT has_column_privilege('jetbox.outbox', 'payload', 'SELECT')
$$;

-- held_job lists the copies of jobs in all tables except the outbox. Its constants have names in every branch, so that
-- the definition is the same after a dump and restore.
CREATE OR REPLACE VIEW jetbox.held_job AS
SELECT h.message_id, h.subject, h.key, h.place, h.precedence, h.waits_for, h.since, h.until, h.behind,
	jetbox.enqueued_at(h.message_id, h.since) AS enqueued_at, h.came_from,
	0::bigint AS outbox_id, NULL::xid8 AS xid, true AS resend, NULL::text AS unique_key,
	CASE WHEN (SELECT jetbox.may_read_payloads()) THEN h.headers END AS headers,
	CASE WHEN (SELECT jetbox.may_read_payloads()) THEN h.payload END AS payload,
	CASE WHEN (SELECT jetbox.may_read_payloads()) THEN h.payload_bytes END AS payload_bytes, h.content_type,
	jetbox.event_id(h.message_id, h.subject, h.headers) AS event_id, jetbox.event_header(h.headers, 'Event-Subject') AS event_subject
FROM (
	SELECT message_id, subject, key, headers, payload, payload_bytes, content_type, NULL::uuid AS came_from,
		'dead_letter' AS place, 1 AS precedence, 'operator' AS waits_for, died_at AS since, NULL::timestamptz AS until, NULL::uuid AS behind
	FROM jetbox.dead_letter
	UNION ALL
	SELECT message_id, subject, key, headers, payload, payload_bytes, content_type, NULL AS came_from,
		'scheduled' AS place, 2, 'time' AS waits_for, created_at, run_at, NULL AS behind
	FROM jetbox.scheduled
	UNION ALL
	SELECT message_id, subject, key, headers, payload, payload_bytes, content_type, came_from,
		'batch' AS place, 3, 'batch' AS waits_for, created_at, NULL AS until, NULL AS behind
	FROM jetbox.batch WHERE ended_at IS NULL
	UNION ALL
	SELECT message_id, subject, key, headers, payload, payload_bytes, content_type, NULL AS came_from,
		'awaited' AS place, 4, 'answer' AS waits_for, since, until, NULL AS behind
	FROM jetbox.awaited WHERE NOT early
	UNION ALL
	SELECT p.message_id, p.subject, p.key, p.headers, p.payload, p.payload_bytes, p.content_type, NULL AS came_from,
		'postponed' AS place, 5, coalesce(CASE WHEN p.due_at > now() THEN p.parked_for END, 'retry'),
		p.stored_at, p.due_at, NULL AS behind
	FROM jetbox.postponed p
	UNION ALL
	-- turns.sql explains how due_at and turn_at encode the state of these rows.
	SELECT w.message_id, w.subject, w.key, w.headers, w.payload, w.payload_bytes, w.content_type, NULL AS came_from,
		CASE WHEN w.turn_at IS NULL THEN 'waiting' ELSE 'stream' END,
		CASE WHEN w.turn_at IS NULL THEN 6 ELSE 7 END,
		CASE
			WHEN w.turn_at IS NOT NULL THEN 'worker'
			WHEN w.due_at IS NULL OR w.due_at <= now() THEN 'turn'
			WHEN w.parked_for IS NOT NULL THEN w.parked_for
			WHEN EXISTS (SELECT FROM jetbox.failed_attempt f WHERE f.message_id = w.message_id OFFSET 0) THEN 'retry'
			ELSE 'time'
		END,
		coalesce(w.turn_at, w.arrived_at), CASE WHEN w.turn_at IS NULL AND w.due_at > now() THEN w.due_at END,
		CASE WHEN w.line <> '' AND w.pattern IN (SELECT s.pattern FROM jetbox.subject s WHERE s.ordered) THEN (
			SELECT f.message_id FROM jetbox.live_waiting f WHERE f.pattern = w.pattern AND f.line = w.line AND f.id < w.id ORDER BY f.id LIMIT 1) END
	FROM jetbox.waiting w WHERE w.due_at IS DISTINCT FROM 'infinity' -- such a row only blocks the key of a dead letter
) h;

-- outbox_job lists the copies of jobs in the outbox. Each turn, replay and redrive adds a copy in which resend is set.
CREATE OR REPLACE VIEW jetbox.outbox_job AS
SELECT o.message_id, o.subject, o.key, o.place, 7 AS precedence, CASE o.place WHEN 'stream' THEN 'worker' ELSE 'relay' END AS waits_for,
	o.created_at AS since, NULL::timestamptz AS until, NULL::uuid AS behind,
	CASE WHEN o.resend THEN jetbox.enqueued_at(o.message_id, o.created_at) ELSE o.created_at END AS enqueued_at, o.came_from,
	o.id AS outbox_id, o.xid, o.resend IS TRUE AS resend, o.unique_key,
	CASE WHEN (SELECT jetbox.may_read_payloads()) THEN o.headers END AS headers,
	CASE WHEN (SELECT jetbox.may_read_payloads()) THEN o.payload END AS payload,
	CASE WHEN (SELECT jetbox.may_read_payloads()) THEN o.payload_bytes END AS payload_bytes, o.content_type,
	jetbox.event_id(o.message_id, o.subject, o.headers) AS event_id, jetbox.event_header(o.headers, 'Event-Subject') AS event_subject
FROM (
	SELECT o.*, CASE WHEN EXISTS (
		SELECT FROM jetbox.relay_position p WHERE o.subject ~ p.takes AND jetbox.covers(p.snap, p.prev_snap, p.pos_id, o.id, o.xid) OFFSET 0
	) THEN 'stream' ELSE 'outbox' END AS place
	FROM jetbox.outbox o
) o;

-- renamed_job lists the jobs that have received a new ID, because the inbox did not cover the timestamp in their first one:
-- a job that was run long before its scheduled time, or the final job of a batch that took many days.
CREATE OR REPLACE VIEW jetbox.renamed_job AS
SELECT a.message_id, (a.details ->> 'runs_as')::uuid AS runs_as FROM jetbox.operator_action a WHERE a.details ? 'runs_as'
UNION ALL
SELECT b.message_id, b.sent_as FROM jetbox.batch b WHERE b.ended_at IS NOT NULL AND b.sent_as <> b.message_id;

-- current_copy returns the authoritative copy of each job in ids, which has the job's current payload. It ignores the rows
-- of the outbox below from_id. Callers must disable sequential scans.
--
-- The outbox has only a BRIN index on message_id, for which a range of IDs costs as much as a single ID. So the IDs are
-- grouped by the minute of their timestamp, and each group is read in one scan. The function has no SET clause, so that
-- Postgres inlines it and skips the columns that the caller does not use.
CREATE OR REPLACE FUNCTION jetbox.current_copy(ids uuid[], from_id bigint DEFAULT 0) RETURNS SETOF jetbox.held_job
LANGUAGE sql STABLE AS $$
	SELECT DISTINCT ON (c.message_id) c.* FROM (
		SELECT h.* FROM unnest(ids) AS k (id) CROSS JOIN LATERAL (SELECT * FROM jetbox.held_job h WHERE h.message_id = k.id OFFSET 0) h
		UNION ALL
		SELECT o.* FROM (
			SELECT min(k.id::text COLLATE "C")::uuid AS low, max(k.id::text COLLATE "C")::uuid AS high FROM unnest(ids) AS k (id)
			GROUP BY CASE WHEN substr(k.id::text, 15, 1) = '7' THEN left(k.id::text, 8) END
		) g CROSS JOIN LATERAL (
			SELECT * FROM jetbox.outbox_job o
			WHERE o.message_id BETWEEN g.low AND g.high AND o.outbox_id >= from_id AND (o.message_id IN (SELECT unnest(ids))) IS TRUE OFFSET 0) o
	) c ORDER BY c.message_id, c.precedence, c.since DESC, c.outbox_id DESC
$$;

-- is_for_others reports whether a published row of the outbox is now in the hands of other services: either its stream
-- is not a work queue, or it has left a work queue on which a consumer outside this database receives its subject.
CREATE OR REPLACE FUNCTION jetbox.is_for_others(subject text, outbox_id bigint, xid xid8) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
BEGIN
	RETURN EXISTS (SELECT FROM jetbox.relay_stream s WHERE subject ~ s.takes AND (NOT s.queue
		OR EXISTS (SELECT FROM jetbox.outside_consumer c JOIN jetbox.relay_batch b ON b.stream = c.stream AND b.seq = s.settled
			WHERE c.stream = s.name AND subject ~ c.takes AND jetbox.covers(b.snap, b.prev_snap, b.pos_id, outbox_id, xid))))
		OR EXISTS (SELECT FROM jetbox.past_position p WHERE subject ~ p.takes AND jetbox.covers(p.snap, p.prev_snap, p.pos_id, outbox_id, xid) -- its subject is no longer declared
			AND p.stream IN (SELECT s.name FROM jetbox.relay_stream s WHERE NOT s.queue UNION ALL SELECT f.name FROM jetbox.former_stream f WHERE NOT f.queue));
END $$;

-- open_failure lists the jobs that have failed for a consumer, and have not ended for it. Another consumer of the same stream may have finished them.
CREATE OR REPLACE VIEW jetbox.open_failure AS
SELECT f.message_id FROM jetbox.failed_attempt f
WHERE CASE WHEN f.kind <> 'snoozed' THEN NOT EXISTS (SELECT FROM jetbox.ends(ARRAY[f.message_id], ARRAY[f.consumer, '$relay'])) END;

-- states_with_priority returns the state of each of ids. It returns no row for an ID that it does not know. The states are:
--
--   scheduled  its time has not come yet
--   waiting    it has not been attempted
--   running    its handler has been running for more than a second, or it is waiting for an answer
--   retrying   an attempt has failed or was deferred, and it will run again
--   published  it was published for other services, and no consumer of this database receives it
--   done, dead, cancelled, merged, expired: see ends.sql, which also explains the argument consumers
--
-- Unless consumers is given, a job that is done for one consumer does not count as done while it is failing for another.
-- For a job that has ended, only consumer and since are set. from_id is passed to current_copy.
CREATE OR REPLACE FUNCTION jetbox.states_with_priority(ids uuid[], from_id bigint, consumers text[])
RETURNS TABLE (id uuid, state text, consumer text, since timestamptz, subject text, place text, waits_for text, until timestamptz, priority smallint)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_column
BEGIN
	RETURN QUERY WITH ended AS MATERIALIZED (
		SELECT DISTINCT ON (e.id) e.* FROM jetbox.ends(ids, consumers) e WHERE e.ended_as <> 'forgotten'
	), open AS MATERIALIZED (
		SELECT c.message_id, c.since, c.subject, c.place, c.waits_for, c.until, c.outbox_id, c.xid, jetbox.priority(c.headers) AS priority
		FROM (SELECT ARRAY (SELECT unnest(ids) EXCEPT SELECT e.id FROM ended e
			WHERE e.ended_as <> 'done' OR consumers IS NOT NULL OR NOT EXISTS (SELECT FROM jetbox.open_failure f WHERE f.message_id = e.id OFFSET 0)) AS ids OFFSET 0) k
		CROSS JOIN LATERAL jetbox.current_copy(k.ids, from_id) c WHERE k.ids <> '{}'
	), unread AS MATERIALIZED ( -- subjects that only other services may be reading
		SELECT s.subject FROM (SELECT DISTINCT o.subject FROM open o WHERE o.place = 'stream' OFFSET 0) s
		WHERE NOT EXISTS (SELECT FROM jetbox.readers(s.subject))
	)
	SELECT e.id, e.ended_as, e.consumer, e.ended_at, NULL, NULL, NULL, NULL, NULL FROM ended e WHERE e.id NOT IN (SELECT o.message_id FROM open o)
	UNION ALL
	SELECT o.message_id, CASE
		WHEN o.place = 'scheduled' THEN 'scheduled'
		WHEN o.place = 'awaited' OR o.message_id IN (SELECT r.message_id FROM jetbox.at_work r) THEN 'running'
		WHEN EXISTS (SELECT FROM jetbox.failure f WHERE f.message_id = o.message_id OFFSET 0) THEN 'retrying'
		WHEN o.place = 'stream' AND o.subject IN (TABLE unread) AND jetbox.is_for_others(o.subject, o.outbox_id, o.xid) THEN 'published'
		ELSE 'waiting'
	END, NULL, o.since, o.subject, o.place, o.waits_for, o.until, o.priority FROM open o;
END $$;

-- states omits the priority, because released callers depend on its columns.
CREATE OR REPLACE FUNCTION jetbox.states(ids uuid[], from_id bigint DEFAULT 0, consumers text[] DEFAULT NULL)
RETURNS TABLE (id uuid, state text, consumer text, since timestamptz, subject text, place text, waits_for text, until timestamptz)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
BEGIN
	RETURN QUERY SELECT s.id, s.state, s.consumer, s.since, s.subject, s.place, s.waits_for, s.until FROM jetbox.states_with_priority(ids, from_id, consumers) s;
END $$;

-- waits_for describes what a job is waiting for in Postgres, and until when if that is known. Both are NULL for a job
-- that is scheduled, in the outbox, in a stream or a dead letter.
CREATE OR REPLACE FUNCTION jetbox.waits_for(wanted uuid, OUT what text, OUT until timestamptz)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
	SELECT CASE
			WHEN pause.until IS NOT NULL THEN concat(coalesce('consumer ' || pause.consumer, 'subject ' || pause.pattern), ' with key ' || nullif(pause.key, ''), ' to be resumed')
			WHEN h.waits_for = 'stream' THEN 'a stream that accepts subject ' || h.subject
			WHEN h.waits_for = 'retry' AND EXISTS (SELECT FROM jetbox.failed_attempt f WHERE f.message_id = wanted AND f.kind = 'snoozed' AND f.retry_at > now())
				THEN 'the end of its snooze'
			WHEN h.waits_for IN ('time', 'retry') THEN 'its time'
			WHEN h.waits_for = 'answer' THEN 'its answer'
			WHEN h.waits_for = 'handler' THEN jetbox.explain_unhandled(h.subject)
			WHEN h.waits_for = 'turn' AND EXISTS (SELECT FROM jetbox.relay_lease l WHERE l.paused_until > now()) THEN 'the relay to be resumed'
			WHEN h.waits_for = 'turn' THEN coalesce(jetbox.explain_unhandled(h.subject), jetbox.explain_turn(wanted, h.behind))
			WHEN h.waits_for = 'batch' THEN (SELECT format('%s of the %s jobs of its batch', b.total - b.done - b.dead - b.cancelled - b.expired, b.total)
				FROM jetbox.batch b WHERE b.message_id = wanted)
		END,
		CASE WHEN h.waits_for <> 'handler' AND greatest(h.until, pause.until) < now() + interval '1 year' THEN greatest(h.until, pause.until) END -- a longer pause lasts until it is resumed
	INTO what, until
	FROM (SELECT * FROM jetbox.held_job h WHERE h.message_id = wanted ORDER BY h.precedence, h.since DESC LIMIT 1) h
	LEFT JOIN LATERAL ( -- a pause also applies to the messages that have not been parked yet
		SELECT p.pattern, p.consumer, p.key, p.until FROM jetbox.subject_pause p
		WHERE h.waits_for IN ('pause', 'turn', 'retry') AND p.until > now() AND p.key IN ('', h.key) AND (h.subject ~ p.expression OR jetbox.matches(h.subject, p.subjects))
		ORDER BY p.until DESC LIMIT 1) pause ON true
	WHERE h.place <> 'scheduled';
END $$;

-- explain_turn describes the ordering rule or the limit that keeps a job in jetbox.waiting from getting its turn.
CREATE OR REPLACE FUNCTION jetbox.explain_turn(wanted uuid, behind uuid) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
	mine record;
	rule jetbox.subject;
	before int;
	outranked text;
BEGIN
	SELECT w.id, w.pattern, w.line INTO mine FROM jetbox.waiting w WHERE w.message_id = wanted;
	SELECT * INTO rule FROM jetbox.subject s WHERE s.pattern = mine.pattern;
	IF behind IS NOT NULL THEN
		SELECT count(*) INTO before FROM (
			SELECT FROM jetbox.live_waiting w WHERE w.pattern = mine.pattern AND w.line = mine.line AND w.id < mine.id LIMIT 1001) b;
		RETURN CASE
			WHEN EXISTS (SELECT FROM jetbox.waiting w WHERE w.message_id = behind AND w.due_at = 'infinity')
				THEN concat('a dead letter with the same key: ', CASE WHEN jetbox.inbox_covers(jetbox.inbox_day(behind)) THEN 'redrive or ' END, 'discard ', behind)
			WHEN before = 1 THEN 'an earlier job with the same key: ' || behind
			WHEN before > 1000 THEN 'more than 1000 earlier jobs with the same key, such as ' || behind
			ELSE format('%s earlier jobs with the same key, such as %s', before, behind)
		END;
	END IF;
	IF (TABLE jetbox.priorities) THEN
		outranked := CASE WHEN jetbox.is_outranked(wanted) THEN ', behind jobs with a higher priority' END;
	END IF;
	RETURN CASE
		WHEN EXISTS (SELECT FROM jetbox.subject s WHERE s.pattern = rule.pattern AND s.xmax IN (
			SELECT a.backend_xid FROM pg_catalog.pg_stat_activity a WHERE a.application_name NOT LIKE 'jetbox relay%'))
			THEN 'an open transaction that is changing the rule for ' || rule.pattern
		WHEN rule.at_once <= jetbox.counted_turns(rule, '{}')
			THEN format('the concurrency limit of %s on %s%s', rule.at_once, rule.pattern, outranked)
		WHEN rule.fair AND num_nonnulls(rule.at_once_per_key, rule.per_second, rule.per_second_per_key) = 0 THEN 'its key''s next turn'
		WHEN mine.line <> '' AND rule.at_once_per_key <= (
			SELECT count(*) FROM jetbox.live_waiting w WHERE w.pattern = mine.pattern AND w.line = mine.line AND w.turn_at IS NOT NULL)
			THEN format('the per-key concurrency limit of %s on %s', rule.at_once_per_key, rule.pattern)
		WHEN EXISTS (SELECT FROM jetbox.waiting_pace p, jetbox.rate_state(rule.per_second_per_key, rule.burst, p.paid_until, p.unstarted, p.starts) r
			WHERE p.pattern = mine.pattern AND p.line = mine.line AND least(r.tokens, r.room) = 0)
			THEN format('the per-key rate limit of %s per second on %s', rule.per_second_per_key, rule.pattern)
		WHEN rule.per_second IS NOT NULL THEN format('the rate limit of %s per second on %s%s', rule.per_second, rule.pattern, outranked)
		ELSE 'its turn'
	END;
END $$;

-- obstacle returns why a held job will not run soon without outside help, or NULL if it will.
CREATE OR REPLACE FUNCTION jetbox.obstacle(place text, waits_for text, until timestamptz) RETURNS text LANGUAGE sql STABLE AS $$
	SELECT CASE
		WHEN waits_for IN ('operator', 'handler') OR waits_for = 'answer' AND until > now() THEN waits_for
		WHEN waits_for IN ('pause', 'retry') AND (place = 'postponed' OR until > now() + interval '5 minutes') THEN waits_for
	END
$$;
