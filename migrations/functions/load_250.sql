-- The functions in this file are needed only by the daemons of schema 250. They translate the rows of load.sql into the form that those
-- daemons read, and omit any fact that is not listed here. Those daemons therefore ignore a new reason for not starting a job.

-- fact_by_kind returns one row for each kind of fact in f. The meaning of a column depends on the kind.
CREATE OR REPLACE FUNCTION jetbox.fact_by_kind(f jetbox.start_fact, long_delay interval)
RETURNS TABLE (kind text, attempt int, error text, cursor text, failing_for interval, failure_span interval) LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
	RETURN QUERY SELECT k.kind, k.attempt, k.error, k.cursor, k.failing_for, coalesce(f.failure_span, '0') FROM (VALUES
		(f.cancellation_is_open,         'cancelling',           0, '', '', interval '0'),
		(f.is_running,                   'running',              0, '', '', '0'),
		(f.is_done,                      'done',                 0, '', '', '0'),
		(f.is_dead,                      'dead',                 0, '', '', '0'),
		(f.last_kind IS NOT NULL,        'last ' || f.last_kind, f.last_attempt, f.last_error, '', f.failing_for),
		(f.crashes > 0,                  'crashes',              f.crashes, '', '', '0'),
		(f.was_snoozed,                  'snoozed',              0, '', '', '0'),
		(f.scheduled_after IS NOT NULL,  'scheduled',            f.scheduled_after, '', '', '0'),
		(f.retried_ago IS NOT NULL,      'retried',              0, '', '', f.retried_ago),
		(f.deferred_ago IS NOT NULL,     'deferred',             0, f.deferral_error, '', f.deferred_ago),
		(f.awaits_answer,                'awaited',              0, '', '', '0'),
		(f.is_answered,                  'answered',             0, '', '', '0'),
		(f.answer_error IS NOT NULL,     'answered',             0, f.answer_error, '', '0'),
		(f.final_error IS NOT NULL,      'final',                0, f.final_error, '', '0'),
		(f.cursor IS NOT NULL,           'cursor',               0, '', f.cursor, '0'),
		(f.corrected_body IS NOT NULL,   'corrected',            0, f.corrected_content_type, f.corrected_body, '0'),
		(f.is_shared,                    'shared',               0, '', '', '0'),
		(f.is_forgotten,                 'forgotten',            0, '', '', '0'),
		(NOT f.pause_is_cancellation,    'pause',                0, '', '', '0'),
		(f.pause_is_cancellation,        'cancellation',         0, '', '', '0'),
		(f.rule_pattern IS NOT NULL,     'rule',                 0, '', '', '0')
	) AS k (applies, kind, attempt, error, cursor, failing_for) WHERE k.applies
	UNION ALL
	SELECT CASE WHEN f.is_postponed THEN 'postponed' WHEN r.due_in <= long_delay THEN 'delayed' ELSE 'later' END, 0, '', '', r.due_in, '0'
	FROM unnest(f.retries_due_in) AS r (due_in);
END $$;

-- The lateral join preserves the order of the rows, on which the daemons rely.
CREATE OR REPLACE FUNCTION jetbox.load_messages(consumer_name text, ids uuid[], days date[], early uuid[], long_delay interval, unfinished text, cause uuid)
RETURNS TABLE (id uuid, kind text, attempt int, error text, cursor text, failing_for interval, failure_span interval, pattern text, key text, version bigint, work_queues text[])
LANGUAGE plpgsql SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
	RETURN QUERY SELECT f.id, k.*, coalesce(f.pause_pattern, f.rule_pattern, ''), coalesce(f.pause_key, ''), coalesce(f.rule_version, 0), f.work_queues
	FROM jetbox.start_facts(consumer_name, ids, early) f CROSS JOIN LATERAL jetbox.fact_by_kind(f, long_delay) k;
END $$;

CREATE OR REPLACE FUNCTION jetbox.inbox_state(consumer_name text, ids uuid[], days date[])
RETURNS TABLE (id uuid, kind text, attempt int, error text, cursor text, failing_for interval, failure_span interval)
LANGUAGE plpgsql STABLE SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
	RETURN QUERY SELECT f.id, k.* FROM jetbox.recorded_facts(consumer_name, ids) f CROSS JOIN LATERAL jetbox.fact_by_kind(f, NULL) k;
	IF cardinality(jetbox.same_queue(consumer_name)) > 1 THEN
		RETURN QUERY SELECT s.id, 'shared', 0, '', '', interval '0', interval '0' FROM jetbox.shared(consumer_name, ids) AS s (id);
	END IF;
END $$;

-- early_messages is needed only by calls to load_messages that began before the migration.
DROP FUNCTION IF EXISTS jetbox.early_messages(text, uuid[], interval, text);
CREATE FUNCTION jetbox.early_messages(consumer_name text, ids uuid[], long_delay interval, unfinished text) RETURNS TABLE (id uuid, kind text, remaining interval)
LANGUAGE sql AS $$
	SELECT m.id, m.kind, m.failing_for FROM jetbox.load_messages(consumer_name, ids, NULL, ids, long_delay, NULL, NULL) m
	WHERE m.kind IN ('running', 'postponed', 'delayed', 'later')
$$;

GRANT EXECUTE ON FUNCTION jetbox.fact_by_kind(jetbox.start_fact, interval), jetbox.load_messages(text, uuid[], date[], uuid[], interval, text, uuid),
	jetbox.inbox_state(text, uuid[], date[]), jetbox.early_messages(text, uuid[], interval, text) TO jetbox_worker;
