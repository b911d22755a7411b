-- A busy worker checks its waiting jobs ahead, in batches, and may start them for a short time afterwards without another query
-- (inbox/internal/processor/lookahead.go). Anything that must keep a job from starting therefore waits until those checks have expired,
-- 100 ms after the latest one. It waits for a time instead of a lock, so a frozen worker cannot delay it, and it cannot deadlock.
--
-- The times are kept in sequences, because other transactions see a sequence's value immediately.

CREATE OR REPLACE FUNCTION jetbox.mark_time(mark regclass) RETURNS bigint LANGUAGE sql AS $$
	SELECT setval(mark, (date_part('epoch', clock_timestamp()) * 1e6)::bigint)
$$;

-- seconds_since returns the age of a mark. It is also positive if the clock has been set back.
CREATE OR REPLACE FUNCTION jetbox.seconds_since(mark regclass) RETURNS float8 LANGUAGE sql AS $$
	SELECT abs(date_part('epoch', clock_timestamp()) - coalesce(pg_sequence_last_value(mark), 0)::float8 / 1e6)
$$;

-- begin_check_ahead is called before a worker checks jobs ahead. The check is valid only if "allowed" is true. If answers_matter is true,
-- it is valid only for handlers whose changes an answer would roll back.
--
-- Workers check nothing ahead for a second after a transaction had to wait, so that frequent cancellations rarely wait.
CREATE OR REPLACE FUNCTION jetbox.begin_check_ahead(OUT allowed boolean, OUT answers_matter boolean)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
BEGIN
	allowed := jetbox.seconds_since('jetbox.last_wait') > 1 AND pg_try_advisory_xact_lock(hashtext('jetbox.cancel'));
	answers_matter := true;
	IF allowed THEN
		PERFORM jetbox.mark_time('jetbox.last_check_ahead');
		answers_matter := jetbox.seconds_since('jetbox.last_answer') < 120;
		RAISE SQLSTATE 'JB999'; -- releases the lock
	END IF;
EXCEPTION WHEN SQLSTATE 'JB999' THEN
	NULL;
END $$;

-- plain_turns replaces take_turns in a check ahead. It returns the messages among ids that have their turn, and whose start take_turns
-- would not have to record. The others are checked when they start.
CREATE OR REPLACE FUNCTION jetbox.plain_turns(ids uuid[]) RETURNS TABLE (id uuid, rule text, version bigint)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
	RETURN QUERY SELECT w.message_id, w.pattern COLLATE "default", w.rule_version FROM jetbox.waiting w
	WHERE w.message_id = ANY (ids) AND (w.turn_at IS NOT NULL AND NOT w.unstarted AND w.unique_key IS NULL) IS TRUE
		AND NOT EXISTS (SELECT FROM jetbox.relay_dropped);
END $$;

-- stop_checks_ahead waits until all checks have expired, and prevents new ones until the caller's transaction ends, so later calls in
-- that transaction do not wait. Cancellations, pauses and changes of rules call it. any_cancellation_is_open tests the same lock.
CREATE OR REPLACE FUNCTION jetbox.stop_checks_ahead() RETURNS void LANGUAGE plpgsql SET lock_timeout = 0 AS $$
DECLARE
	remaining float8;
BEGIN
	PERFORM pg_advisory_xact_lock_shared(hashtext('jetbox.cancel'));
	remaining := 0.1 - jetbox.seconds_since('jetbox.last_check_ahead');
	IF remaining > 0 THEN
		PERFORM jetbox.mark_time('jetbox.last_wait'), pg_sleep(remaining);
	END IF;
END $$;

-- note_answer is called for an answer whose job may not have started, and must then not be called. Answers are too frequent to wait each
-- time. Instead, workers check such calls only when they start, for one to two minutes after an answer, and the first answers wait.
CREATE OR REPLACE FUNCTION jetbox.note_answer() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
	IF jetbox.seconds_since('jetbox.last_answer') > 60 THEN
		PERFORM jetbox.mark_time('jetbox.last_answer');
	END IF;
	IF jetbox.seconds_since('jetbox.last_answer') < 0.1 THEN
		PERFORM pg_sleep(0.1 - greatest(jetbox.seconds_since('jetbox.last_answer'), jetbox.seconds_since('jetbox.last_check_ahead')));
	END IF;
END $$;
