-- Jobs that are waiting for a busy handler. The gates themselves are in the workers' memory: see inbox/internal/verdict/gate.go.
--
-- Such a job has a row in jetbox.failed_attempt in which asleep is true. busy_key says which gate it is waiting for:
--
--   a key   the gate for that key
--   ''      the gate for all of the handler's jobs, although the job has a key
--   NULL    the gate for all of the handler's jobs, and the job has no key

-- wake_jobs makes sleeping jobs due. For each element of the array "wakeups" that has found a job, it returns the element's position and the
-- number of jobs. An element has these fields:
--
--   subjects   a regular expression for the handler's subjects, all of which begin with prefix
--   others     a regular expression for the subjects that belong to an earlier handler, or null
--   key        the gate's key, or ''
--   most       the limit on the number of jobs
--   seconds    only jobs that were deferred at least this long ago are woken
--
-- A job that is always refused must not keep the others from being tried. So the job that has closed the gate is left to return by itself, up
-- to a second after the others, and those are woken in a random order.
--
-- Waking a job sets retried_at, as jetbox retry does, so that the job passes the same gate if it is still closed in another process. If
-- busy_key is '', retried_at stays unchanged, because the job would otherwise also pass the gate for its own key.
CREATE OR REPLACE FUNCTION jetbox.wake_jobs(consumer_name text, wakeups json) RETURNS TABLE (n int, woken int)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
	names text[];
	wakeup record;
	ids uuid[];
	due uuid[] := '{}';
BEGIN
	IF NOT EXISTS (SELECT FROM jetbox.failed_attempt f WHERE f.asleep) THEN
		RETURN;
	END IF;
	names := jetbox.same_queue(consumer_name);
	FOR wakeup IN SELECT * FROM ROWS FROM (json_to_recordset(wakeups) AS (prefix text, subjects text, others text, key text, most int, seconds float8)) WITH ORDINALITY LOOP
		WITH sleeping AS MATERIALIZED (
			SELECT f.ctid, f.message_id, f.retry_at > now() AS is_waiting FROM jetbox.failed_attempt f -- otherwise the job has returned by itself
			WHERE f.asleep AND coalesce(f.busy_key, '') = wakeup.key
				AND f.job_subject COLLATE "C" BETWEEN wakeup.prefix AND wakeup.prefix || CASE WHEN wakeup.prefix ~ '(^|\.)$' THEN chr(127) ELSE '' END
				AND f.failed_at NOT BETWEEN now() - wakeup.seconds * interval '1 second' AND clock_timestamp()
				AND f.retry_at NOT BETWEEN now() AND now() + interval '1 second'
				AND f.job_subject ~ wakeup.subjects AND (f.job_subject ~ wakeup.others) IS NOT TRUE AND (f.consumer = ANY (names)) IS TRUE
			ORDER BY f.job_subject COLLATE "C", f.failed_at LIMIT wakeup.most FOR UPDATE SKIP LOCKED
		), updated AS (
			UPDATE jetbox.failed_attempt f SET asleep = false, retry_at = least(f.retry_at, now()),
				retried_at = CASE WHEN f.retry_at > now() AND f.busy_key IS DISTINCT FROM '' THEN clock_timestamp() ELSE f.retried_at END
			WHERE f.ctid = ANY (ARRAY (SELECT s.ctid FROM sleeping s)))
		SELECT count(*), array_agg(s.message_id) FILTER (WHERE s.is_waiting) INTO woken, ids FROM sleeping s;
		IF woken > 0 THEN
			n := wakeup.ordinality;
			due := due || ids;
			RETURN NEXT;
		END IF;
	END LOOP;
	IF due <> '{}' THEN
		UPDATE jetbox.postponed p SET due_at = now() - random() * interval '1 millisecond' WHERE p.message_id = ANY (due) AND (p.consumer = ANY (names) AND p.parked_for IS NULL AND p.leased_by IS NULL) IS TRUE;
		WITH moved AS (
			UPDATE jetbox.waiting w SET due_at = now() - random() * interval '1 millisecond'
			WHERE w.message_id = ANY (due) AND (w.turn_at IS NULL AND w.parked_for IS NULL AND w.due_at > now() AND w.due_at < 'infinity') IS TRUE
			RETURNING w.pattern, w.line)
		INSERT INTO jetbox.waiting_line SELECT DISTINCT m.pattern, m.line, now() FROM moved m;
		PERFORM jetbox.announce();
	END IF;
END $$;
