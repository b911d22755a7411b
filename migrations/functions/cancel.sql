-- Cancelling jobs by their IDs, in the caller's transaction. bulk.sql cancels the jobs that match an operator's filter.

-- cancel_job cancels a job for all consumers that have not finished it, and records that in the audit log. The argument "consumers" names
-- further consumers, whose workers may not have started yet. The result is one of:
--
--   cancelled  the job will not run, and a handler that is running cannot commit
--   answered   its answer is committed, although no worker has recorded it yet
--   forgotten  its ID is older than the inbox's retention, so no worker would run it
--   refused    it has ended, was published for other services, or is unknown
CREATE OR REPLACE FUNCTION jetbox.cancel_job(wanted uuid, actor text, consumers text[]) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
	details jsonb; -- the audit entry is all that remains of a scheduled job
	outcome text := 'cancelled';
BEGIN
	wanted := coalesce((SELECT r.runs_as FROM jetbox.renamed_job r WHERE r.message_id = wanted LIMIT 1), wanted);
	WITH deleted AS (DELETE FROM jetbox.scheduled s WHERE s.message_id = wanted RETURNING s.subject)
	SELECT jsonb_build_object('scheduled', true, 'subject', d.subject) INTO details FROM deleted d LIMIT 1;
	IF NOT FOUND THEN
		outcome := jetbox.cancel_unscheduled(wanted, consumers);
	END IF;
	-- The trigger release_at_commit removes the job from the tables in which it is waiting. The default time would be the start of the
	-- caller's transaction, which may be earlier than the job itself.
	INSERT INTO jetbox.operator_action (at, actor, action, message_id, details)
	SELECT clock_timestamp(), cancel_job.actor, 'cancel', wanted, coalesce(details, '{}') WHERE outcome = 'cancelled';
	RETURN outcome;
END $$;

-- cancel_unscheduled closes the job's open batch, or records the job in the inbox, so that workers skip it. It first waits for any
-- open transaction that has answered or cancelled the job.
CREATE OR REPLACE FUNCTION jetbox.cancel_unscheduled(wanted uuid, consumers text[]) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
	is_answered boolean;
	day date;
	job record;
BEGIN
	PERFORM pg_advisory_xact_lock_shared(hashtext('jetbox.cancel')); -- see any_cancellation_is_open
	PERFORM jetbox.lock_answers(ARRAY[wanted]);
	is_answered := jetbox.is_answered(wanted);
	day := jetbox.inbox_day(wanted);
	IF NOT is_answered AND EXISTS (SELECT FROM jetbox.withdraw_batches(ARRAY[wanted])) THEN
		RETURN 'cancelled';
	END IF;
	-- Most jobs are unfinished and have a consumer here. Such a job needs only its subject, which is much cheaper to find than its status.
	SELECT 'waiting' AS state, NULL::text AS status, s.subject, false AS has_ended, NULL::text AS waits_for INTO job
	FROM (SELECT jetbox.find_subject(wanted, 'jetbox.cancel_hint') AS subject WHERE jetbox.inbox_covers(day) AND NOT EXISTS (SELECT FROM jetbox.ends(ARRAY[wanted])) OFFSET 0) s
	WHERE EXISTS (SELECT FROM jetbox.readers(s.subject));
	IF NOT FOUND THEN
		SELECT s.state, s.status, s.subject, s.place IS NULL AS has_ended, s.waits_for INTO job FROM jetbox.job_status(ARRAY[wanted]) s;
	END IF;
	IF is_answered AND NOT job.has_ended THEN
		RETURN 'answered';
	END IF;
	consumers := jetbox.open_for(wanted, CASE WHEN job.has_ended THEN ARRAY (SELECT r.consumer FROM jetbox.readers(job.subject) r) ELSE jetbox.consumer_names(consumers) END);
	IF job.subject IS NULL OR job.state = 'published' OR consumers = '{}' THEN
		RETURN 'refused';
	ELSIF NOT jetbox.inbox_covers(day) THEN -- the audit entry alone removes a job from jetbox.waiting
		RETURN CASE WHEN job.status = 'queued' AND job.waits_for IS NOT NULL THEN 'cancelled' ELSE 'forgotten' END;
	ELSIF current_setting('transaction_isolation') <> 'read committed' THEN
		PERFORM jetbox.check_snapshot(wanted, consumers);
	END IF;
	INSERT INTO jetbox.inbox (message_id, consumer, day, subject, ended_as, cancelled)
	SELECT DISTINCT wanted, c.name, day, job.subject, 'cancelled', true FROM unnest(consumers) AS c (name) ORDER BY c.name;
	RETURN 'cancelled';
EXCEPTION WHEN unique_violation THEN -- a worker or another cancellation has committed first
	RETURN 'refused';
END $$;

-- cancel cancels a job as part of the caller's transaction. It returns false if the job has ended, was merged or is unknown, or if
-- that transaction is running it: the worker could then not record the job, and would roll back the cancellation too.
CREATE OR REPLACE FUNCTION jetbox.cancel(message_id uuid) RETURNS boolean LANGUAGE sql SECURITY DEFINER SET search_path = jetbox, pg_temp AS $$
	SELECT CASE WHEN message_id IS NULL OR message_id::text = current_setting('jetbox.message', true) THEN false
		ELSE jetbox.cancel_job(message_id, session_user, NULL) = 'cancelled' END
$$;

-- cancel_each calls cancel for each of ids, and returns those that it has cancelled. It sorts them, so that two calls cannot deadlock.
CREATE OR REPLACE FUNCTION jetbox.cancel_each(message_ids uuid[]) RETURNS uuid[] LANGUAGE sql AS $$
	SELECT ARRAY (SELECT k.id FROM (SELECT DISTINCT id FROM pg_catalog.unnest(message_ids) AS id ORDER BY id OFFSET 0) k WHERE jetbox.cancel(k.id))
$$;

REVOKE EXECUTE ON FUNCTION jetbox.cancel_job(uuid, text, text[]), jetbox.cancel_unscheduled(uuid, text[]), jetbox.cancel(uuid), jetbox.cancel_each(uuid[]) FROM PUBLIC;
GRANT EXECUTE ON FUNCTION jetbox.cancel_job(uuid, text, text[]) TO jetbox_api, jetbox_operator;
GRANT EXECUTE ON FUNCTION jetbox.cancel(uuid), jetbox.cancel_each(uuid[]) TO jetbox_producer, jetbox_worker, jetbox_api, jetbox_operator;
