-- Answers: results that an application commits in its own transaction. Their table is defined in 00037_answers.sql.
--
-- An answer that arrives before the handler has returned is called an early answer. answer_locks.sql explains how it is protected.

-- is_answered reports whether a message has been answered with a result that no worker has recorded yet.
CREATE OR REPLACE FUNCTION jetbox.is_answered(id uuid) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
	RETURN EXISTS (SELECT FROM jetbox.awaited a WHERE a.message_id = id AND a.early AND a.error IS NULL);
END $$;

-- adopt_answers reassigns early answers to a consumer. These are answers that were stored for another consumer of its
-- work queue, which may be its former name, and answers that were stored without a consumer.
--
-- subjects has the subject of each message, if the caller knows it. The subject identifies a work queue even if
-- jetbox.consumer has no row for one of the consumers, as after a restore to a time before a rename.
DROP FUNCTION IF EXISTS jetbox.adopt_answers(text, uuid[]);
CREATE OR REPLACE FUNCTION jetbox.adopt_answers(consumer_name text, ids uuid[], subjects text[] DEFAULT NULL) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
	UPDATE jetbox.awaited a SET consumer = consumer_name WHERE a.ctid = ANY (ARRAY (
		SELECT DISTINCT ON (o.message_id) o.ctid FROM jetbox.awaited o
		WHERE o.message_id = ANY (ids) AND o.early AND o.consumer <> consumer_name
			AND (o.consumer = '' OR o.consumer = ANY (jetbox.same_queue(consumer_name)) OR jetbox.is_queue(subjects[array_position(ids, o.message_id)]))
			AND NOT EXISTS (SELECT FROM jetbox.awaited mine WHERE mine.message_id = o.message_id AND mine.consumer = consumer_name)
		ORDER BY o.message_id, o.since));
END $$;

-- await_answers records messages whose handler has started asynchronous work. The worker's transaction calls it instead
-- of inserting them into the inbox. If the answer has already arrived, the message ends immediately.
DROP FUNCTION IF EXISTS jetbox.await_answers(text, uuid[], text[], text[], text[], text[], bytea[], text[], int[], interval[], interval[], text[], text[]);
CREATE OR REPLACE FUNCTION jetbox.await_answers(consumer text, ids uuid[], subjects text[], keys text[], headers text[], payloads text[],
	bytes bytea[], content_types text[], attempts int[], at_most interval[], retry_after interval[],
	next_subjects text[], next_headers text[], declined_subjects text[] DEFAULT NULL) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
	began CONSTANT timestamptz := clock_timestamp();
	n int;
	this jetbox.awaited;
BEGIN
	PERFORM jetbox.lock_answers(ids);
	PERFORM jetbox.adopt_answers(consumer, ids, subjects);
	INSERT INTO jetbox.awaited AS a (message_id, consumer, subject, key, headers, payload, payload_bytes, content_type, attempt, since, until, retry_after,
		next_subject, next_headers, declined_subject)
	SELECT id, await_answers.consumer, subject, nullif(key, ''), header::json, payload::json, body, nullif(content_type, ''), attempt, began, began + lasts, retry,
		nullif(next, ''), trace::json, nullif(declined, '')
	FROM unnest(ids, subjects, keys, headers, payloads, bytes, content_types, attempts, at_most, retry_after, next_subjects, next_headers, declined_subjects)
		AS m (id, subject, key, header, payload, body, content_type, attempt, lasts, retry, next, trace, declined) ORDER BY id
	ON CONFLICT ON CONSTRAINT awaited_pkey DO UPDATE SET subject = excluded.subject, key = excluded.key, headers = excluded.headers,
		payload = excluded.payload, payload_bytes = excluded.payload_bytes, content_type = excluded.content_type, attempt = excluded.attempt,
		since = excluded.since, until = CASE WHEN a.error IS NULL THEN excluded.until ELSE now() END, retry_after = excluded.retry_after,
		next_subject = excluded.next_subject, next_headers = excluded.next_headers, declined_subject = excluded.declined_subject
	WHERE a.early;
	GET DIAGNOSTICS n = ROW_COUNT;
	IF n < cardinality(ids) OR EXISTS (SELECT FROM unnest(ids) k (id) WHERE EXISTS (
		SELECT FROM jetbox.inbox i WHERE i.message_id = k.id AND i.consumer = await_answers.consumer AND i.day = jetbox.inbox_day(k.id) OFFSET 0)) THEN
		RAISE EXCEPTION 'another worker has already processed one of these messages' USING ERRCODE = 'unique_violation', SCHEMA = 'jetbox', TABLE = 'inbox';
	END IF;
	-- These messages no longer have a carrier, an unacknowledged message in the stream that holds their turn. Nor may a worker fetch them.
	UPDATE jetbox.waiting w SET carrier = NULL, carried_until = NULL, lane = NULL WHERE w.message_id = ANY (ids) AND num_nonnulls(w.carrier, w.lane) > 0;
	INSERT INTO jetbox.waiting_line SELECT DISTINCT w.pattern, w.line, now() FROM jetbox.waiting w -- the key's next message may run
	WHERE w.message_id = ANY (ids) AND EXISTS (SELECT FROM jetbox.subject s WHERE s.pattern = w.pattern COLLATE "default" AND s.fair OFFSET 0);
	PERFORM jetbox.refile(array_agg(w.message_id)) FROM jetbox.waiting w -- see is_for_all_jobs
	WHERE w.message_id = ANY (ids) AND w.pattern LIKE '%>' AND (w.line = '') IS TRUE HAVING count(*) > 0;
	FOR this IN SELECT a.* FROM jetbox.awaited a WHERE a.message_id = ANY (ids) AND a.consumer = await_answers.consumer AND a.early ORDER BY a.message_id LOOP
		IF this.error IS NULL THEN
			PERFORM jetbox.end_wait(this.message_id, this.consumer, this.result);
		ELSE
			UPDATE jetbox.awaited a SET early = false WHERE a.message_id = this.message_id AND a.consumer = this.consumer;
		END IF;
	END LOOP;
	PERFORM jetbox.announce() WHERE '1 minute' > ANY (at_most); -- an idle relay polls only once per minute
END $$;

-- end_wait marks a message as done, as a worker would. It returns false if the message has already ended in another
-- way.
CREATE OR REPLACE FUNCTION jetbox.end_wait(id uuid, consumer_name text, result json) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
	this jetbox.awaited;
	said CONSTANT record := jetbox.read_declined(end_wait.result);
	next text;
	ended boolean;
BEGIN
	SELECT * INTO this FROM jetbox.awaited a WHERE a.message_id = id AND a.consumer = consumer_name;
	INSERT INTO jetbox.inbox (message_id, consumer, day, subject, result, ended_as)
	VALUES (id, consumer_name, jetbox.inbox_day(id), this.subject, said.result, CASE WHEN said.is_no THEN 'declined' END) ON CONFLICT DO NOTHING;
	ended := FOUND;
	next := CASE WHEN said.is_no THEN this.declined_subject ELSE this.next_subject END;
	IF ended AND next IS NOT NULL THEN
		PERFORM jetbox.take_steps(consumer_name, ARRAY[id], ARRAY[false], ARRAY[next],
			ARRAY[CASE WHEN octet_length(this.key) <= 200 AND this.key = btrim(this.key) AND this.key !~ E'[\x01-\x1f\x7f]' THEN this.key END], ARRAY[this.next_headers::text],
			ARRAY[coalesce(said.result::text, 'null')]);
	END IF;
	DELETE FROM jetbox.awaited a WHERE a.message_id = id AND a.consumer = consumer_name;
	PERFORM jetbox.end_attempts(consumer_name, ARRAY[id]) FROM jetbox.failed_attempt f WHERE f.message_id = id LIMIT 1;
	PERFORM jetbox.end_turns(ARRAY[id]);
	PERFORM jetbox.end_payloads(ARRAY[id]) WHERE this.content_type = 'application/vnd.jetbox.payload';
	RETURN ended;
END $$;

-- answer finishes a message with a result, which may be wrapped in jetbox.declined. The result is final when the caller's
-- transaction commits, atomically with the caller's own changes.
--
-- It returns false if the handler has not returned yet: the answer is then stored, and the worker finishes the message.
-- It raises an error if the message has already ended or been answered, so that the caller rolls back instead of
-- applying its changes twice. If several consumers receive the message, the argument consumer selects one.
CREATE OR REPLACE FUNCTION jetbox.answer(message_id uuid, result json DEFAULT NULL, consumer text DEFAULT NULL) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
	ignored CONSTANT boolean := jetbox.note_answer() IS NULL; -- unlike PERFORM, an assignment does not start the executor
BEGIN
	RETURN jetbox.apply_answer(message_id, result, consumer);
END $$;

-- apply_answer is the part of jetbox.answer that a running handler needs too.
CREATE OR REPLACE FUNCTION jetbox.apply_answer(message_id uuid, result json, consumer text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
	day date := jetbox.inbox_day(message_id);
	this jetbox.awaited;
	ended boolean := false;
BEGIN
	IF octet_length(result::text) > 900000 THEN
		RAISE EXCEPTION 'the result is larger than 900000 bytes: store it elsewhere and answer with a reference to it' USING ERRCODE = 'invalid_parameter_value';
	END IF;
	IF message_id IS NULL THEN
		RAISE EXCEPTION 'the message ID is NULL: pass the value of the Jetbox-Message-Id header' USING ERRCODE = 'not_null_violation';
	END IF;
	IF current_setting('synchronous_commit') IN ('off', 'local') THEN -- a crash must not undo the answer after the handler has replied
		PERFORM set_config('synchronous_commit', 'on', true);
	END IF;
	consumer := split_part(consumer, '/', 1); -- a result counts for any attempt: see answer_failed
	IF day <> current_date THEN
		message_id := jetbox.answerable_id(message_id);
		day := jetbox.inbox_day(message_id);
	END IF;
	IF jetbox.answer_first_attempt(message_id, day, result) THEN
		RETURN false;
	END IF;
	LOOP
		FOR this IN SELECT a.* FROM jetbox.awaited a
			WHERE a.message_id = apply_answer.message_id AND (jetbox.shares_history(coalesce(apply_answer.consumer, a.consumer), a.consumer) OR jetbox.is_queue(a.subject))
				AND NOT a.early AND a.error IS NULL LOOP
			ended := jetbox.end_wait(this.message_id, this.consumer, result) OR ended;
		END LOOP;
		IF ended THEN
			RETURN true;
		END IF;
		IF jetbox.answer_early(message_id, consumer, result, NULL) THEN
			RETURN false;
		END IF;
	END LOOP;
END $$;

-- answer_job is like answer, but is for a handler that has received the message, and so knows its subject. This avoids searching
-- the outbox. In all unusual cases, it falls back to apply_answer.
CREATE OR REPLACE FUNCTION jetbox.answer_job(message_id uuid, subject text, result json) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
	day CONSTANT date := jetbox.id_day(message_id);
BEGIN
	IF day BETWEEN current_date - 1 AND current_date + 1 AND coalesce(octet_length(result::text), 0) <= 900000 -- these days always have a partition
		AND current_setting('synchronous_commit') NOT IN ('off', 'local') AND pg_sequence_last_value('jetbox.answer_hint') > 0 THEN -- see start_using_answers
		IF jetbox.store_first_answer(message_id, day, subject, result) THEN
			RETURN false;
		END IF;
	END IF;
	RETURN jetbox.apply_answer(message_id, result, NULL);
END $$;

-- finish_job is like answer_job, but raises lock_not_available instead of waiting for a transaction that is cancelling the job. The
-- caller holds its handler's locks, so waiting could deadlock with that transaction. The timeout covers a cancellation that begins just
-- after the check, and ends long before Postgres checks that transaction for a deadlock. After a stall, the function tries again.
CREATE OR REPLACE FUNCTION jetbox.finish_job(message_id uuid, subject text, result json) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET lock_timeout = '250ms' AS $$
DECLARE
	ignored boolean; -- unlike PERFORM, an assignment does not start the executor
	context text;
BEGIN
	LOOP
		ignored := jetbox.yield_to_cancellations(ARRAY[message_id]) IS NULL;
		BEGIN
			RETURN jetbox.answer_job(message_id, subject, result);
		EXCEPTION WHEN lock_not_available THEN
			GET STACKED DIAGNOSTICS context = PG_EXCEPTION_CONTEXT;
			IF jetbox.waited_for_row(context) THEN
				RAISE;
			END IF;
		END;
	END LOOP;
END $$;

-- answerable_id returns the current ID of a message, which differs from id if the message has received a new ID. It raises an
-- error if the inbox could not record an answer under that ID.
CREATE OR REPLACE FUNCTION jetbox.answerable_id(INOUT id uuid) LANGUAGE plpgsql AS $$
DECLARE
	day date; -- passing a variable lets Postgres inline inbox_covers instead of planning it for each call
BEGIN
	id := jetbox.current_id(id);
	day := jetbox.inbox_day(id);
	IF jetbox.inbox_covers(day) THEN
		RETURN;
	ELSIF day > current_date THEN
		RAISE EXCEPTION 'message % is scheduled more than two weeks ahead, so it cannot be answered yet: cancel it, or run it now', id USING ERRCODE = 'object_not_in_prerequisite_state';
	END IF;
	RAISE EXCEPTION 'message % is older than the inbox''s retention, so it can no longer be answered', id USING ERRCODE = 'JB002';
END $$;

-- find_subject returns the subject of a message, or NULL if the message is not in the outbox, and points hint_sequence at its
-- row. The outbox has no B-tree on message_id, and a lookup in its BRIN index takes longer than all the other work of an answer.
-- Messages are answered or cancelled roughly in the order of their rows, so the function first searches the pages around the hint,
-- then the newest rows, and only then uses the BRIN index.
CREATE OR REPLACE FUNCTION jetbox.find_subject(wanted uuid, hint_sequence regclass) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
	hint CONSTANT bigint := coalesce(pg_sequence_last_value(hint_sequence), 0);
	hit record;
BEGIN
	SELECT w.subject INTO hit FROM jetbox.waiting w WHERE w.message_id = wanted;
	IF FOUND THEN
		RETURN hit.subject;
	END IF;
	SELECT o.id, o.ctid, o.subject INTO hit FROM jetbox.outbox o
	WHERE ((o.id >> 24) & 7) = (hint & 7) AND o.ctid > format('(%s,0)', greatest(0, (hint >> 3) - 4))::tid AND o.ctid < format('(%s,0)', (hint >> 3) + 12)::tid
		AND uuid_cmp(o.message_id, wanted) = 0 LIMIT 1; -- the operator = would use the BRIN index
	IF NOT FOUND THEN
		SELECT o.id, o.ctid, o.subject INTO hit FROM (
			SELECT o.id, o.ctid, o.message_id, o.subject FROM jetbox.outbox o WHERE ((o.id >> 24) & 7) = (hint & 7) ORDER BY o.xid DESC LIMIT 100) o
		WHERE o.message_id = wanted LIMIT 1;
	END IF;
	IF NOT FOUND THEN
		SELECT o.id, o.ctid, o.subject INTO hit FROM jetbox.outbox o WHERE o.message_id = wanted LIMIT 1;
	END IF;
	PERFORM setval(hint_sequence, (greatest(0, (hit.ctid::text::point)[0]::bigint - 1) << 3) | ((hit.id >> 24) & 7)) WHERE FOUND;
	RETURN hit.subject;
END $$;

-- answered_subject is find_subject for an answer. It sets jetbox.answer_hint, so start_using_answers must have been called.
CREATE OR REPLACE FUNCTION jetbox.answered_subject(wanted uuid) RETURNS text LANGUAGE sql AS $$
	SELECT jetbox.find_subject(wanted, 'jetbox.answer_hint')
$$;

-- answer_first_attempt is the fast path of answer_early for the usual case: a message of a work queue that is due, and has
-- neither ended nor been answered. It returns false in all other cases. Starting a statement costs more than running it, so
-- the function uses only three statements if the message is on one of the pages that jetbox.answer_hint points to.
CREATE OR REPLACE FUNCTION jetbox.answer_first_attempt(id uuid, day date, result json) RETURNS boolean LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
	hint CONSTANT bigint := pg_sequence_last_value('jetbox.answer_hint');
	first_row CONSTANT tid := format('(%s,0)', coalesce(hint >> 3, 0));
	last_row CONSTANT tid := format('(%s,0)', coalesce(hint >> 3, 0) + 4);
	subject text;
BEGIN
	IF coalesce(hint, 0) = 0 THEN
		PERFORM jetbox.start_using_answers();
	END IF;
	SELECT o.subject INTO subject FROM jetbox.outbox o
	WHERE ((o.id >> 24) & 7) = (hint & 7) AND o.ctid > first_row AND o.ctid < last_row AND uuid_cmp(o.message_id, id) = 0;
	RETURN jetbox.store_first_answer(id, day, coalesce(subject, jetbox.answered_subject(id)), result);
END $$;

-- store_first_answer stores an answer once the subject is known. It is the fast path that answer_first_attempt and answer_job share.
CREATE OR REPLACE FUNCTION jetbox.store_first_answer(id uuid, day date, subject text, result json) RETURNS boolean LANGUAGE plpgsql AS $$
#variable_conflict use_variable
BEGIN
	INSERT INTO jetbox.awaited (message_id, consumer, subject, attempt, until, early, result)
	SELECT id, '', '', 0, now() + interval '7 days', true, result FROM jetbox.relay_stream s WHERE s.queue AND subject ~ s.takes
	ON CONFLICT DO NOTHING;
	IF NOT FOUND THEN
		RETURN false;
	END IF;
	-- This needs a statement of its own, because the INSERT may have waited for a transaction that ends the message.
	PERFORM FROM jetbox.inbox i WHERE i.message_id = id AND i.day = day
	UNION ALL SELECT FROM jetbox.dead_letter d WHERE d.message_id = id
	UNION ALL SELECT FROM jetbox.waiting w WHERE w.message_id = id AND coalesce(w.due_at > now(), false)
	UNION ALL SELECT FROM jetbox.operator_action a WHERE a.message_id = id
	UNION ALL SELECT FROM jetbox.awaited a WHERE a.message_id = id AND a.consumer > '';
	IF NOT FOUND AND current_setting('transaction_isolation') = 'read committed' THEN
		RETURN true;
	ELSIF FOUND OR jetbox.failed_since_snapshot(id) THEN
		DELETE FROM jetbox.awaited a WHERE a.message_id = id AND a.consumer = '';
		RETURN false;
	END IF;
	PERFORM jetbox.check_snapshot(id, jetbox.consumer_names());
	RETURN true;
END $$;

-- check_snapshot raises a serialization failure if a message has ended or been answered for one of the consumers since
-- the snapshot of a REPEATABLE READ or SERIALIZABLE transaction was taken. A query would not see that, but an INSERT with
-- ON CONFLICT does. The rows are rolled back.
CREATE OR REPLACE FUNCTION jetbox.check_snapshot(id uuid, consumers text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
	INSERT INTO jetbox.inbox (message_id, consumer, day, subject) SELECT id, c, jetbox.inbox_day(id), '' FROM unnest(consumers) c ORDER BY c ON CONFLICT DO NOTHING;
	INSERT INTO jetbox.awaited (message_id, consumer, subject, attempt, until) SELECT id, c, '', 0, now() FROM unnest(consumers) c ON CONFLICT DO NOTHING;
	INSERT INTO jetbox.dead_letter (message_id, consumer, subject, reason) SELECT id, c, '', '' FROM unnest(consumers) c ON CONFLICT DO NOTHING;
	RAISE SQLSTATE 'JB999';
EXCEPTION WHEN SQLSTATE 'JB999' THEN
	NULL;
END $$;

-- failed_since_snapshot reports whether a message in a work queue has a failed attempt that is not visible in the transaction's
-- snapshot. It uses the same technique as check_snapshot.
CREATE OR REPLACE FUNCTION jetbox.failed_since_snapshot(id uuid) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
	IF current_setting('transaction_isolation') = 'read committed' THEN
		RETURN false;
	END IF;
	BEGIN
		INSERT INTO jetbox.failed_attempt (message_id, consumer, attempt, error, kind) SELECT id, c.name, n, '', 'failed'
		FROM jetbox.consumer c, generate_series(0, (SELECT coalesce(max(f.attempt), 0) + 1 FROM jetbox.failed_attempt f WHERE f.message_id = id)) n
		WHERE c.queue ON CONFLICT DO NOTHING;
		RAISE SQLSTATE 'JB999';
	EXCEPTION
		WHEN SQLSTATE 'JB999' THEN RETURN false;
		WHEN serialization_failure THEN RETURN true;
	END;
END $$;

-- answer_failed reports that the work that the handler started has failed. This counts as a failed attempt, so the
-- message is retried or becomes a dead letter according to its handler's settings. If final is true, it becomes a dead
-- letter immediately.
--
-- consumer may end in a slash and the number of the attempt that has failed, as it does in a result token. If that attempt is over and
-- the next one is due, the failure is ignored, and the result is false.
CREATE OR REPLACE FUNCTION jetbox.answer_failed(message_id uuid, error text, final boolean DEFAULT false, consumer text DEFAULT NULL) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
	why CONSTANT text := CASE WHEN final THEN 'the answer is final: ' ELSE '' END || jetbox.shorten(coalesce(nullif(error, ''), 'the answer gave no reason'), 8000);
	of_attempt CONSTANT int := nullif(split_part(consumer, '/', 2), '');
BEGIN
	PERFORM jetbox.note_answer();
	consumer := split_part(consumer, '/', 1);
	IF current_setting('synchronous_commit') IN ('off', 'local') THEN
		PERFORM set_config('synchronous_commit', 'on', true);
	END IF;
	message_id := jetbox.current_id(message_id);
	LOOP
		IF EXISTS (SELECT FROM jetbox.failed_attempt f WHERE f.message_id = answer_failed.message_id AND jetbox.shares_history(answer_failed.consumer, f.consumer)
				AND (f.attempt > of_attempt OR f.attempt = of_attempt AND f.retry_at <= clock_timestamp()))
			OR EXISTS (SELECT FROM jetbox.awaited a WHERE a.message_id = answer_failed.message_id AND jetbox.shares_history(answer_failed.consumer, a.consumer)
				AND NOT a.early AND a.attempt <> of_attempt) THEN
			RETURN false;
		END IF;
		UPDATE jetbox.awaited a SET until = now(), error = why, is_final = final IS TRUE, retry_after = CASE WHEN final THEN '0' ELSE a.retry_after END
		WHERE a.message_id = answer_failed.message_id AND (jetbox.shares_history(coalesce(answer_failed.consumer, a.consumer), a.consumer) OR jetbox.is_queue(a.subject))
			AND NOT a.early AND a.error IS NULL;
		IF FOUND THEN
			PERFORM jetbox.announce();
			RETURN true;
		END IF;
		IF jetbox.answer_early(message_id, consumer, NULL, why, final IS TRUE) THEN
			-- The relay may have ended this attempt since the check above.
			DELETE FROM jetbox.awaited a USING jetbox.failed_attempt f
			WHERE a.message_id = answer_failed.message_id AND a.early AND a.error = why AND NOT final AND f.message_id = a.message_id
				AND jetbox.shares_history(answer_failed.consumer, f.consumer) AND f.attempt = of_attempt AND f.retry_at IS NOT NULL;
			RETURN false;
		END IF;
	END LOOP;
END $$;

-- answer_early stores an answer until the handler has finished. It returns false if the handler has finished in the
-- meantime. It raises an error if the message already has an answer that cannot be replaced, or has ended for every consumer that could be
-- waiting for one.
DROP FUNCTION IF EXISTS jetbox.answer_early(uuid, text, json, text);
CREATE OR REPLACE FUNCTION jetbox.answer_early(id uuid, consumer_name text, result json, error text, final boolean DEFAULT false) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
	was record;
	names text[] := ARRAY[consumer_name];
	open text[];
	n int;
BEGIN
	PERFORM jetbox.lock_answers(ARRAY[id]);
	-- Deleting a scheduled message cancels it, which must no longer be possible once it has been answered.
	WITH due AS (DELETE FROM jetbox.scheduled s WHERE s.message_id = answer_early.id AND answer_early.error IS NULL RETURNING s.*)
	INSERT INTO jetbox.outbox (message_id, subject, key, headers, payload, payload_bytes, content_type)
	SELECT d.message_id, d.subject, d.key, d.headers, d.payload, d.payload_bytes, d.content_type FROM due d;
	SELECT s.status, s.subject, s.changed_at INTO was FROM jetbox.message_status(id) s;
	IF consumer_name IS NULL OR jetbox.is_queue(was.subject) THEN -- on a work queue, the message has one ending, whichever consumer is named
		names := ARRAY (SELECT DISTINCT r.consumer FROM jetbox.readers(was.subject) r ORDER BY 1);
		IF names = '{}' THEN -- the subject has no known reader, so the answer goes to any consumer that receives the message
			names := coalesce((SELECT array_agg(a.consumer) FROM jetbox.awaited a WHERE a.message_id = id), ARRAY['']);
		END IF;
	ELSIF (SELECT bool_and(a.consumer <> consumer_name) FROM jetbox.awaited a WHERE a.message_id = id AND NOT a.early)
		AND NOT EXISTS (SELECT FROM jetbox.consumer c WHERE c.name = consumer_name) THEN
		RAISE EXCEPTION 'there is no consumer named %: pass the name that "jetbox show %" prints', consumer_name, id USING ERRCODE = 'invalid_parameter_value';
	END IF;
	IF was.status = 'unknown' AND consumer_name IS NULL THEN
		RAISE EXCEPTION 'no message has the ID %', id USING ERRCODE = 'no_data_found';
	END IF;
	open := jetbox.open_for(id, names);
	IF error IS NOT NULL AND NOT final AND EXISTS (
		SELECT FROM jetbox.failed_attempt f, unnest(open) name WHERE f.message_id = id AND jetbox.shares_history(name, f.consumer) AND f.retry_at > now()) THEN
		RETURN true; -- that attempt has already failed, and the next one has not started
	END IF;
	PERFORM jetbox.adopt_answers(name, ARRAY[id]) FROM unnest(open) name;
	-- A result replaces an early failure that is not final, because that failure would only cause another attempt.
	DELETE FROM jetbox.awaited a
	WHERE answer_early.error IS NULL AND a.message_id = id AND a.consumer = ANY (open) AND a.early AND a.error IS NOT NULL AND NOT a.is_final;
	IF current_setting('transaction_isolation') <> 'read committed' THEN
		PERFORM jetbox.check_snapshot(id, CASE open WHEN '{""}' THEN open || jetbox.consumer_names() ELSE open END);
	END IF;
	INSERT INTO jetbox.awaited (message_id, consumer, subject, attempt, until, early, result, error, is_final, ambiguous)
	SELECT id, name, '', 0, now() + interval '7 days', true, answer_early.result, answer_early.error, final, cardinality(names) > 1 AND NOT jetbox.is_queue(was.subject)
	FROM unnest(open) name ORDER BY name
	ON CONFLICT DO NOTHING;
	GET DIAGNOSTICS n = ROW_COUNT;
	IF jetbox.open_for(id, open) = '{}' THEN -- the INSERT may have waited for the transaction that ends the message
		SELECT s.status, s.subject, s.changed_at INTO was FROM jetbox.message_status(id) s;
		RAISE EXCEPTION 'message % is not waiting for an answer: it has been % since %', id,
			CASE was.status WHEN 'dead' THEN 'a dead letter' ELSE was.status END, to_char(was.changed_at AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS "UTC"')
			USING ERRCODE = 'JB002', HINT = 'The message was already finished by an earlier answer, a timeout or an operator. This answer had no effect.';
	END IF;
	IF n = 0 AND EXISTS (SELECT FROM jetbox.awaited a WHERE a.message_id = id AND a.consumer = ANY (open) AND (a.early OR a.error IS NOT NULL)) THEN
		RAISE EXCEPTION 'message % has already been answered', id USING ERRCODE = 'JB002', HINT = 'This answer had no effect.';
	END IF;
	IF error IS NULL OR final THEN
		-- The message need not wait for its next attempt or its debounce, and a result also bypasses a pause. Making the message due is
		-- left to end_waits, because updating its row in jetbox.waiting here would block the relay until this transaction ends.
		UPDATE jetbox.awaited a SET until = now() WHERE a.message_id = answer_early.id AND a.early
			AND (EXISTS (SELECT FROM jetbox.waiting w WHERE w.message_id = a.message_id AND w.due_at > now()) OR jetbox.failed_since_snapshot(a.message_id));
		PERFORM jetbox.announce() WHERE FOUND;
	END IF;
	RETURN n = cardinality(open);
END $$;

-- open_for returns the given consumers for which a message has not ended. An empty name means any consumer.
CREATE OR REPLACE FUNCTION jetbox.open_for(id uuid, consumers text[]) RETURNS text[]
LANGUAGE sql VOLATILE AS $$
	SELECT ARRAY (SELECT c.name FROM unnest(consumers) AS c (name)
		WHERE NOT EXISTS (SELECT FROM jetbox.ends(ARRAY[id], CASE WHEN c.name <> '' THEN ARRAY[c.name, '$relay'] END) e WHERE e.ended_as <> 'forgotten'))
$$;

-- known_answers is the part of jetbox.known that covers messages that expect an answer. The state is awaited if the
-- message is waiting for its answer, and answered if the answer arrived before the handler finished. In that case,
-- error is the reported failure, or empty if the work succeeded. A final failure has a second row, with the state final.
CREATE OR REPLACE FUNCTION jetbox.known_answers(consumer_name text, ids uuid[]) RETURNS TABLE (id uuid, state text, attempt int, error text)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
	RETURN QUERY SELECT a.message_id, unnest(CASE WHEN NOT a.early THEN '{awaited}'::text[] WHEN a.is_final THEN '{answered,final}' ELSE '{answered}' END), 0, coalesce(a.error, '')
	FROM unnest(ids) AS k (id) CROSS JOIN LATERAL (SELECT * FROM jetbox.awaited a WHERE a.message_id = k.id OFFSET 0) a
	WHERE a.consumer = '' OR jetbox.shares_history(consumer_name, a.consumer) OR NOT a.early AND jetbox.is_queue(a.subject);
END $$;

-- answered_early returns the messages among ids whose answer arrived before their handler finished. error is empty if
-- the work succeeded, and otherwise a final failure. Other failures are left out, because they only confirm that the
-- attempt failed. A worker calls this before recording a failed attempt, because the answer takes precedence.
CREATE OR REPLACE FUNCTION jetbox.answered_early(consumer_name text, ids uuid[]) RETURNS TABLE (id uuid, error text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
	PERFORM jetbox.lock_answers(ids);
	PERFORM jetbox.adopt_answers(consumer_name, ids);
	RETURN QUERY WITH no AS (
		DELETE FROM jetbox.awaited a WHERE a.message_id = ANY (ids) AND a.consumer = consumer_name AND a.early AND a.error IS NOT NULL RETURNING a.*)
	SELECT no.message_id, no.error FROM no WHERE no.is_final
	UNION ALL
	SELECT a.message_id, '' FROM jetbox.awaited a WHERE a.message_id = ANY (ids) AND a.consumer = consumer_name AND a.early AND a.error IS NULL;
END $$;

-- early_results returns the results with which the messages ids have been answered, for a worker whose handler does not wait
-- for an answer. The worker records these results instead of the handler's, and calls forget_answers. If must_lock is true,
-- the worker is about to give up on the messages.
CREATE OR REPLACE FUNCTION jetbox.early_results(consumer_name text, ids uuid[], must_lock boolean) RETURNS TABLE (id uuid, result text, declined boolean)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
	IF must_lock THEN
		PERFORM jetbox.lock_answers(ids);
	END IF;
	RETURN QUERY SELECT a.message_id, r.result::text, r.is_no FROM jetbox.awaited a, jetbox.read_declined(a.result) r
	WHERE a.message_id = ANY (ids) AND a.early AND a.error IS NULL AND NOT a.ambiguous AND (a.consumer = '' OR jetbox.shares_history(consumer_name, a.consumer));
END $$;

CREATE OR REPLACE FUNCTION jetbox.forget_answers(consumer_name text, ids uuid[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
	DELETE FROM jetbox.awaited a WHERE a.message_id = ANY (ids) AND a.early AND (a.consumer = '' OR jetbox.shares_history(consumer_name, a.consumer));
END $$;

-- end_waits fails the attempts whose answer timed out or reported a failure, and returns their number. The messages are
-- retried like other failed messages. If no attempt is left, the worker makes them dead letters.
CREATE OR REPLACE FUNCTION jetbox.end_waits() RETURNS int
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
	this jetbox.awaited;
	n int := 0;
BEGIN
	FOR this IN SELECT * FROM jetbox.awaited a WHERE a.until <= now() ORDER BY a.until LIMIT 1000 FOR UPDATE SKIP LOCKED LOOP
		IF this.early AND (this.error IS NULL OR this.is_final) AND NOT EXISTS (SELECT FROM jetbox.ends(ARRAY[this.message_id]))
			AND EXISTS (SELECT FROM jetbox.states(ARRAY[this.message_id])) THEN -- no worker has recorded the answer yet
			UPDATE jetbox.awaited a SET until = now() + interval '7 days' WHERE a.message_id = this.message_id AND a.consumer = this.consumer;
			PERFORM jetbox.send_again(w.message_id) FROM jetbox.waiting w WHERE w.message_id = this.message_id AND w.due_at > now() AND w.due_at < 'infinity';
			CONTINUE;
		END IF;
		DELETE FROM jetbox.awaited a WHERE a.message_id = this.message_id AND a.consumer = this.consumer;
		CONTINUE WHEN this.early;
		INSERT INTO jetbox.failed_attempt AS f (message_id, consumer, attempt, error, retry_at, kind)
		VALUES (this.message_id, this.consumer, this.attempt, coalesce(this.error, format('no answer arrived within %s', this.until - this.since)),
			now() + this.retry_after, CASE WHEN this.is_final THEN 'final' ELSE 'failed' END)
		ON CONFLICT ON CONSTRAINT failed_attempt_pkey DO UPDATE SET kind = excluded.kind, error = excluded.error, failed_at = excluded.failed_at, retry_at = excluded.retry_at;
		INSERT INTO jetbox.waiting (id, message_id, pattern, line, subject, key, headers, payload, payload_bytes, content_type, due_at, turn_at)
		SELECT nextval('jetbox.outbox_id_seq'), this.message_id, '', '', this.subject, this.key, this.headers, this.payload, this.payload_bytes, this.content_type, now(), now()
		WHERE NOT EXISTS (SELECT FROM jetbox.waiting w WHERE w.message_id = this.message_id);
		PERFORM jetbox.refile(ARRAY[this.message_id]);
		PERFORM jetbox.give_back(ARRAY[this.message_id], ARRAY[this.retry_after]);
		n := n + 1;
	END LOOP;
	RETURN n;
END $$;
