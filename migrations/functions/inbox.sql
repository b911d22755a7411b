-- What workers and other consumers call.

-- commit_durably makes the transaction wait at COMMIT until the disk, and a
-- synchronous standby if there is one, have it: whatever the session's, the role's or
-- the database's synchronous_commit says. Only after that may a message be acknowledged.
--
-- An INSERT that finds its message processed writes no row, and Postgres does not wait
-- for a transaction that has written nothing. But the row that it found may not be on the
-- standby yet. So this sets a sequence, which writes a few bytes to the log: when they are safe, so is
-- everything before them. Unlike a logical message, that does not appear in change data capture.
CREATE OR REPLACE FUNCTION jetbox.commit_durably() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
	ignored bigint; -- an assignment does not start the executor, as PERFORM would
BEGIN
	IF current_setting('synchronous_commit') IN ('off', 'local') THEN
		PERFORM set_config('synchronous_commit', 'on', true);
	END IF;
	IF TG_TABLE_NAME NOT IN ('scheduled', 'batch') THEN -- no acknowledgement depends on an existing row of these tables
		ignored := setval('jetbox.commit_mark', 1);
	END IF;
	RETURN NULL;
END $$;

-- message_uuid is the ID in a Jetbox-Message-Id or Nats-Msg-Id header. The relay adds "#..."
-- to the latter when it publishes a message again. An ID that is no UUID becomes a UUID of
-- its SHA-256, as in package wire.
CREATE OR REPLACE FUNCTION jetbox.message_uuid(header text) RETURNS uuid LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE AS $$
DECLARE
	hash bytea;
BEGIN
	IF header ~ '^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}(#|$)' THEN
		RETURN left(header, 36);
	END IF;
	hash := substr(sha256(decode('c7100a56f41e5800a60a78f35d5508f5', 'hex') || convert_to(header, 'UTF8')), 1, 16);
	RETURN encode(set_byte(set_byte(hash, 6, get_byte(hash, 6) & 15 | 128), 8, get_byte(hash, 8) & 63 | 128), 'hex');
END $$;

-- Consumers in any language. claim makes a transaction's effects those of one message, and
-- fail says what to do with a message whose transaction failed. examples/node shows both.

-- claim returns true if the caller's transaction is the one to process the message. Its
-- effects and the message's place in the inbox then commit together, or not at all. False:
-- the message is done, or a dead letter, and only has to be acknowledged. While another
-- transaction has claimed the message, claim waits for its end. turn is the header Jetbox-Turn.
--
-- The INSERT runs in any case: a trigger makes the COMMIT durable that an acknowledgement follows. Rare cases have an IF of their own,
-- because a pool that resets its connections makes Postgres plan each statement anew that the call reaches.
CREATE OR REPLACE FUNCTION jetbox.claim(consumer text, message_id text, subject text, result json DEFAULT NULL, turn text DEFAULT NULL) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
	this CONSTANT uuid := jetbox.message_uuid(message_id);
	born CONSTANT date := jetbox.inbox_day(this);
	-- As same_queue says.
	others CONSTANT text[] := ARRAY (SELECT c.name FROM jetbox.consumer c WHERE c.name <> claim.consumer GROUP BY c.name HAVING bool_and(c.queue IS TRUE));
	waits boolean;
	lost boolean := false;
	n int;
	claimed boolean;
BEGIN
	IF coalesce(message_id, '') = '' THEN
		RAISE EXCEPTION 'the message has no ID' USING ERRCODE = 'invalid_parameter_value',
			HINT = 'Pass the header Jetbox-Message-Id or, for a message from another publisher, <stream>/<sequence>/<time>.';
	END IF;
	IF NOT jetbox.inbox_covers(born) THEN
		RAISE EXCEPTION 'message % is dated %, which is outside the range that the inbox covers, so it is unknown whether the message was processed', this, born
			USING ERRCODE = 'invalid_parameter_value', HINT = 'Call jetbox.fail to make the message a dead letter.';
	END IF;
	IF EXISTS (SELECT FROM jetbox.worker_handlers d WHERE d.chained IS NOT NULL AND claim.consumer IN (d.consumer, d.program)
		AND CASE WHEN jetbox.is_live(d) THEN jetbox.matches(claim.subject, d.chained) AND jetbox.matches(claim.subject, d.handled) END) THEN
		RAISE EXCEPTION 'the handler of consumer % for subject % has a next step, which jetbox.claim would not send', claim.consumer, claim.subject
			USING ERRCODE = 'invalid_parameter_value', HINT = 'In a handler, call jetbox.answer(id, result) instead of jetbox.claim.';
	END IF;
	-- Most messages have no turn: to ask for this one's row is cheaper than to take a turn.
	waits := turn IS NOT NULL OR EXISTS (SELECT FROM jetbox.waiting w WHERE w.message_id = this);
	IF waits THEN
		PERFORM FROM jetbox.take_turns(ARRAY[this], ARRAY[turn]) t WHERE NOT t.may;
		IF FOUND THEN
			RETURN false;
		END IF;
	END IF;
	IF others <> '{}' THEN
		IF jetbox.is_queue(claim.subject) AND EXISTS (SELECT FROM jetbox.shared(claim.consumer, ARRAY[this]))
			AND NOT EXISTS (SELECT FROM jetbox.how_ended(ARRAY[this], ARRAY[claim.consumer], NULL)) THEN
			INSERT INTO jetbox.inbox (message_id, consumer, day, subject) SELECT this, o, born, '' FROM unnest(others) o ORDER BY o ON CONFLICT DO NOTHING;
			GET DIAGNOSTICS n = ROW_COUNT;
			lost := n < cardinality(others); -- by now
		END IF;
	END IF;
	INSERT INTO jetbox.inbox (message_id, consumer, day, subject, result)
	SELECT this, claim.consumer, born, claim.subject, claim.result
	WHERE NOT lost AND NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = this AND i.day = born)
		AND NOT EXISTS (SELECT FROM jetbox.dead_letter d WHERE d.message_id = this)
	ON CONFLICT DO NOTHING;
	claimed := FOUND;
	IF NOT claimed AND NOT lost THEN -- it may have ended for others alone
		INSERT INTO jetbox.inbox (message_id, consumer, day, subject, result) SELECT this, claim.consumer, born, claim.subject, claim.result
		WHERE NOT EXISTS (SELECT FROM jetbox.how_ended(ARRAY[this], ARRAY[claim.consumer], NULL)) ON CONFLICT DO NOTHING;
		claimed := FOUND;
	END IF;
	IF NOT claimed THEN
		IF (SELECT f.subject <> claim.subject FROM jetbox.first_subjects(ARRAY[this], claim.consumer) f) THEN
			RAISE EXCEPTION 'message % on subject % has the ID of a message with another subject', this, claim.subject
				USING ERRCODE = 'invalid_parameter_value', HINT = 'Call jetbox.fail to make the message a dead letter.';
		END IF;
	END IF;
	IF waits THEN
		PERFORM jetbox.end_turns(ARRAY[this]);
	END IF;
	PERFORM jetbox.end_attempts(claim.consumer, ARRAY[this]) FROM jetbox.failed_attempt f WHERE f.message_id = this LIMIT 1;
	RETURN claimed;
END $$;

-- set_result says what came of a message that this transaction has claimed: claim takes the result too, but before the
-- work is done. Call it as the last statement. If an error was hidden before, it fails, whereas COMMIT would
-- undo all and report success.
CREATE OR REPLACE FUNCTION jetbox.set_result(consumer text, message_id text, result json) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off AS $$
DECLARE
	this CONSTANT uuid := jetbox.message_uuid(message_id);
BEGIN
	UPDATE jetbox.inbox i SET result = set_result.result
	WHERE i.message_id = this AND i.consumer = set_result.consumer AND i.day = jetbox.inbox_day(this) AND i.processed_at >= now();
	IF NOT FOUND THEN
		RAISE EXCEPTION 'this transaction has not claimed message %', this USING ERRCODE = 'invalid_parameter_value',
			HINT = 'Call jetbox.claim first, and set_result only if it returned true.';
	END IF;
END $$;

-- fail records a failed attempt at a message, after its transaction was rolled back. It
-- returns in how many milliseconds the broker is to deliver the message again. After
-- max_attempts, or without that limit 22.5 hours after the first failure, it makes a dead letter instead, and returns why: the consumer then terminates
-- the message. payload and headers are as they arrived; a header's value is a string or a
-- list of strings. The delays are those of the Go worker, unless retry_after is given. No delay extends beyond
-- the 22.5 hours, so the last attempt starts within 23 hours of the first, while a service still remembers its idempotency key.
CREATE OR REPLACE FUNCTION jetbox.fail(consumer text, message_id text, subject text, error text, payload bytea, headers json,
	max_attempts int DEFAULT NULL, retry_after interval DEFAULT NULL, OUT retry_ms int, OUT dead text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = jetbox, pg_temp SET enable_seqscan = off AS $$
DECLARE
	id CONSTANT uuid := jetbox.message_uuid(message_id);
	born CONSTANT date := jetbox.inbox_day(id);
	why CONSTANT text := jetbox.shorten(coalesce(error, 'the consumer gave no reason'), 8192);
	last int;
	failing_for interval;
	period CONSTANT interval := '22.5 hours';
BEGIN
	SELECT format('its ID %s belongs to a job on %s, so this job on %s was given a new ID: redrive it to run it', f.twin, f.first, fail.subject) INTO dead
	FROM jetbox.first_subjects(ARRAY[id], fail.consumer) AS f (twin, first) WHERE f.first <> fail.subject;
	IF FOUND THEN
		PERFORM jetbox.bury(own, consumer, subject, dead, payload, headers) FROM jetbox.separate_twin(id, subject) AS own WHERE own IS NOT NULL;
		RETURN;
	END IF;
	IF jetbox.inbox_covers(born) THEN
		SELECT greatest(max(f.attempt), 0) + 1, coalesce(clock_timestamp() - min(f.failed_at) FILTER (WHERE f.attempt > 0), '0') INTO last, failing_for
		FROM jetbox.failed_attempt f WHERE f.message_id = id AND jetbox.shares_history(fail.consumer, f.consumer);
		retry_ms := 1000 * least(2000000, coalesce(extract(epoch FROM retry_after),
			least(CASE WHEN max_attempts IS NULL THEN 3600 ELSE 300 END, 2 ^ least(last - 1, 12)) * (1 + random()) / 2)); -- at most 23 days
		IF max_attempts IS NULL THEN
			retry_ms := least(retry_ms, greatest(0, ceil(1000 * extract(epoch FROM period - failing_for))));
		END IF;
		INSERT INTO jetbox.failed_attempt AS f (message_id, consumer, attempt, kind, error, retry_at)
		VALUES (id, fail.consumer, last, 'failed', why, clock_timestamp() + retry_ms * interval '1 millisecond')
		ON CONFLICT ON CONSTRAINT failed_attempt_pkey DO UPDATE SET kind = excluded.kind, error = excluded.error, failed_at = excluded.failed_at, retry_at = excluded.retry_at;
		IF coalesce(last < max_attempts, failing_for < period) THEN
			PERFORM jetbox.give_back(ARRAY[id], ARRAY[retry_ms * interval '1 millisecond']);
			RETURN;
		END IF;
		-- The COMMIT whose answer this consumer missed may have come through, or do so now.
		INSERT INTO jetbox.inbox (message_id, consumer, day, subject) VALUES (id, fail.consumer, born, fail.subject) ON CONFLICT DO NOTHING;
		IF NOT FOUND THEN
			RETURN;
		END IF;
		DELETE FROM jetbox.inbox i WHERE i.message_id = id AND i.consumer = fail.consumer AND i.day = born;
		dead := CASE WHEN max_attempts IS NULL THEN format('attempt %s failed, and the message has been failing for 22.5 hours: ', last)
			ELSE format('attempt %s of %s failed: ', last, greatest(last, max_attempts)) END || jetbox.shorten(split_part(why, chr(10), 1), 1000);
	ELSE
		dead := 'its ID is too old or too new to know whether it was processed';
	END IF;
	retry_ms := NULL;
	PERFORM jetbox.bury(id, consumer, subject, dead, payload, headers);
END $$;

-- bury makes a dead letter of a message as it arrived, with its failed attempts.
CREATE OR REPLACE FUNCTION jetbox.bury(id uuid, consumer text, subject text, reason text, body bytea, headers json) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
	flat jsonb;
	media text;
	parsed json;
BEGIN
	BEGIN
		flat := (SELECT jsonb_object_agg(h.key, CASE json_typeof(h.value)
			WHEN 'array' THEN (SELECT string_agg(v, ', ') FROM json_array_elements_text(h.value) v) ELSE h.value #>> '{}' END)
			FROM json_each(CASE json_typeof(headers) WHEN 'object' THEN headers END) h);
	EXCEPTION WHEN data_exception THEN
		NULL; -- another publisher has sent a zero byte: the letter has no headers
	END;
	media := lower(btrim(split_part(coalesce(flat ->> 'Content-Type', 'application/json'), ';', 1)) COLLATE "C");
	IF media = 'application/json' OR media LIKE '%+json' THEN
		BEGIN
			parsed := convert_from(body, 'UTF8');
		EXCEPTION WHEN data_exception OR statement_too_complex THEN
			NULL; -- it is no JSON, or too deep, and stays bytes
		END;
	END IF;
	WITH attempts AS (
		DELETE FROM jetbox.failed_attempt f WHERE f.message_id = id AND jetbox.shares_history(bury.consumer, f.consumer) RETURNING f.*
	)
	INSERT INTO jetbox.dead_letter (message_id, consumer, subject, key, headers, payload, payload_bytes, content_type, reason, errors, attempts)
	SELECT id, bury.consumer, bury.subject, flat ->> 'Jetbox-Key',
		(SELECT jsonb_object_agg(h.key, h.value) FROM jsonb_each(flat) h WHERE h.key !~* '^(nats-|jetbox-)' AND h.key <> 'Content-Type'),
		parsed, CASE WHEN parsed IS NULL THEN body END, flat ->> 'Content-Type', reason,
		coalesce(jsonb_agg(jsonb_build_object('attempt', a.attempt, 'at', a.failed_at, 'error', a.error) ORDER BY a.attempt), '[]'), count(*)
	FROM attempts a WHERE a.kind <> 'snoozed'
	ON CONFLICT ON CONSTRAINT dead_letter_pkey DO NOTHING;
END $$;
