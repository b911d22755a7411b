-- load_messages returns everything that a worker checks before it starts the messages in ids, in one statement. The result contains the
-- rows of inbox_state, and the rows of start_check, whose id is NULL. For the messages in early, which may have been delivered too
-- early, it adds these kinds of row:
--
--   running    a worker is running the message
--   delayed    its next attempt is not due, and is at most long_delay away, so the message waits in NATS
--   later      its next attempt is more than long_delay away; failing_for is the remaining time
--   postponed  its next attempt is not due, and the message is waiting in Postgres
--
-- A row of the kind forgotten means that the inbox cannot tell whether the message has been processed. A row of the kind cancelling means
-- that an open transaction has cancelled the message. The arguments "days", "unfinished" and "cause" are ignored.
--
-- An attempt whose failure is recorded has ended, even if it is still listed as running. An attempt that was only recorded in advance
-- has not ended. A worker records a call's outcome before it stops listing the call,
-- so the running calls are read first. In the opposite order, both could be missed.
--
-- Most messages are new, so the function first checks, in a single statement, which of its queries might return rows.
--
-- The function has its own settings, so that the worker need not change those of its transaction.
CREATE OR REPLACE FUNCTION jetbox.load_messages(consumer_name text, ids uuid[], days date[], early uuid[], long_delay interval, unfinished text, cause uuid)
RETURNS TABLE (id uuid, kind text, attempt int, error text, cursor text, failing_for interval, failure_span interval, pattern text, key text, version bigint, work_queues text[])
LANGUAGE plpgsql SET row_security = off SET lock_timeout = 0 SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan
SET max_parallel_workers_per_gather = 0 AS $$ -- with enable_seqscan off, the scans of start_check look expensive enough for parallel workers
DECLARE
	exist record;
BEGIN
	IF jetbox.any_cancellation_is_open() THEN -- this comes first, so that a cancellation that commits in the meantime is found in the inbox
		RETURN QUERY SELECT k.id, 'cancelling', 0, '', '', interval '0', interval '0', '', '', 0::bigint, NULL::text[] FROM jetbox.open_cancellations(ids) AS k (id);
	END IF;
	days := jetbox.inbox_days(ids);
	SELECT f.ended <> '{}' OR f.attempts OR f.answers OR f.cursors OR f.other_consumers
			OR EXISTS (SELECT FROM jetbox.running r WHERE r.message_id = ANY (early)) AS history,
		EXISTS (SELECT FROM jetbox.subject) OR EXISTS (SELECT FROM jetbox.subject_pause p WHERE p.until > clock_timestamp()) AS checks
	INTO exist FROM jetbox.inbox_facts(consumer_name, ids, days) f;
	IF exist.history AND early <> '{}' THEN
		RETURN QUERY SELECT e.id, e.kind, 0, '', '', e.remaining, interval '0', '', '', 0::bigint, NULL::text[]
		FROM jetbox.early_messages(consumer_name, early, long_delay, unfinished) e;
	END IF;
	IF exist.history THEN
		RETURN QUERY SELECT s.*, '', '', 0::bigint, NULL::text[] FROM jetbox.inbox_state(consumer_name, ids, days) s;
	END IF;
	-- The days around today always have a partition. This check comes after inbox_state, because a record may expire in between.
	IF days[1] = '-infinity' THEN
		RETURN QUERY SELECT k.id, 'forgotten', 0, '', '', interval '0', interval '0', '', '', 0::bigint, NULL::text[]
		FROM unnest(ids) AS k (id) WHERE CASE WHEN jetbox.id_day(k.id) IN ('-infinity', current_date - 1, current_date, current_date + 1) THEN false
			ELSE NOT jetbox.inbox_covers(jetbox.look_up_day(k.id)) END;
	END IF;
	IF exist.checks THEN
		RETURN QUERY SELECT NULL::uuid, c.kind, 0, '', '', interval '0', interval '0', c.pattern, c.key, c.version, c.work_queues
		FROM jetbox.start_check c WHERE coalesce(c.only_for, consumer_name) = consumer_name ORDER BY c.precedence;
	END IF;
END $$;

-- early_messages is the part of load_messages for the messages that may have been delivered too early.
DROP FUNCTION IF EXISTS jetbox.early_messages(text, uuid[], interval, text);
CREATE FUNCTION jetbox.early_messages(consumer_name text, ids uuid[], long_delay interval, unfinished text) RETURNS TABLE (id uuid, kind text, remaining interval)
LANGUAGE plpgsql STABLE SET enable_seqscan = off AS $$
BEGIN
	RETURN QUERY SELECT r.message_id, 'running', interval '0' FROM jetbox.running r
	WHERE r.message_id = ANY (ids) AND jetbox.shares_history(consumer_name, r.consumer) AND r.worker <> '' AND r.expires_at > clock_timestamp()
		AND NOT EXISTS (SELECT FROM jetbox.failed_attempt f
			WHERE f.message_id = r.message_id AND f.consumer = r.consumer AND f.attempt >= r.attempt AND f.kind NOT IN ('suspected', 'crashed') OFFSET 0)
	UNION ALL
	SELECT f.message_id, CASE
		WHEN jetbox.is_postponed(f.message_id) OR EXISTS (SELECT FROM jetbox.postponed p WHERE (p.message_id, p.consumer) = (f.message_id, consumer_name) OFFSET 0) THEN 'postponed'
		WHEN f.retry_at <= clock_timestamp() + long_delay THEN 'delayed' ELSE 'later' END, f.retry_at - clock_timestamp()
	FROM jetbox.failed_attempt f WHERE f.message_id = ANY (ids) AND jetbox.shares_history(consumer_name, f.consumer) AND f.retry_at > clock_timestamp();
END $$;

-- claim_retries reserves the next call of each failed message in ids for one copy of that message, and returns the messages that another
-- copy has reserved. A retry by an operator publishes a second copy, and both copies may then reach different workers at the same time.
-- A claim ends when its worker releases it, when the message fails again, or after five seconds. By then the call is listed in jetbox.running.
CREATE OR REPLACE FUNCTION jetbox.claim_retries(consumer_name text, ids uuid[], copies bigint[]) RETURNS SETOF uuid
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
	latest record;
BEGIN
	FOR latest IN SELECT DISTINCT ON (f.message_id) f.message_id AS id, copies[array_position(ids, f.message_id)] AS copy, f.ctid
		FROM jetbox.failed_attempt f WHERE f.message_id = ANY (ids) AND f.retry_at IS NOT NULL AND jetbox.shares_history(consumer_name, f.consumer)
		ORDER BY f.message_id, f.failed_at DESC, f.attempt
	LOOP
		UPDATE jetbox.failed_attempt SET claimed_by = latest.copy, claimed_at = clock_timestamp() WHERE ctid = (
			SELECT f.ctid FROM jetbox.failed_attempt f WHERE f.ctid = latest.ctid
				AND (f.claimed_by <> latest.copy AND f.claimed_at BETWEEN greatest(f.failed_at, clock_timestamp() - interval '5 seconds') AND clock_timestamp()) IS NOT TRUE
			FOR NO KEY UPDATE SKIP LOCKED);
		IF NOT FOUND THEN
			RETURN NEXT latest.id;
		END IF;
	END LOOP;
END $$;

-- earlier_turns returns the IDs of the messages whose delivered copy is outdated, because the message was given a new turn in a later
-- outbox row. outbox_ids contains the row that each copy was published from.
CREATE OR REPLACE FUNCTION jetbox.earlier_turns(ids uuid[], outbox_ids bigint[]) RETURNS SETOF uuid
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
	RETURN QUERY SELECT k.id FROM unnest(ids, outbox_ids) AS k (id, outbox_id)
	WHERE EXISTS (SELECT FROM jetbox.waiting w WHERE w.message_id = k.id OFFSET 0) -- otherwise the turn may have been given by another database
		AND EXISTS (SELECT FROM jetbox.outbox o WHERE o.message_id = k.id AND o.id > k.outbox_id AND o.turn IS NOT NULL OFFSET 0);
END $$;

-- retry_requests returns the age of the latest request in jetbox.retry_request that matches each message.
CREATE OR REPLACE FUNCTION jetbox.retry_requests(ids uuid[], subjects text[], keys text[]) RETURNS TABLE (id uuid, age interval)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
	RETURN QUERY SELECT k.id, clock_timestamp() - max(r.at) FROM unnest(ids, subjects, keys) AS k (id, subject, key) CROSS JOIN LATERAL (
		SELECT r.pattern, max(r.requested_at) AS at FROM jetbox.retry_request r
		WHERE r.key = ANY (ARRAY['', k.key]) AND r.requested_at < clock_timestamp() GROUP BY r.pattern) r
	WHERE jetbox.matches(k.subject, ARRAY[r.pattern]) GROUP BY k.id;
END $$;

REVOKE EXECUTE ON FUNCTION jetbox.claim_retries(text, uuid[], bigint[]), jetbox.retry_requests(uuid[], text[], text[]), jetbox.earlier_turns(uuid[], bigint[]) FROM PUBLIC;
GRANT EXECUTE ON FUNCTION jetbox.claim_retries(text, uuid[], bigint[]), jetbox.retry_requests(uuid[], text[], text[]), jetbox.earlier_turns(uuid[], bigint[]), jetbox.load_messages(text, uuid[], date[], uuid[], interval, text, uuid), jetbox.early_messages(text, uuid[], interval, text) TO jetbox_worker;
